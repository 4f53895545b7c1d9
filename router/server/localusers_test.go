package server

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/auth/authtest"
)

func TestOtherUsersOfTheMachineMayOnlyQuery(t *testing.T) {
	f, _ := guarded(t, closedAccess(newKey))
	const own = "the node's user"
	callers := authtest.Foreign(t)
	callers[own] = authtest.Own(t)
	for caller, conn := range callers {
		for _, op := range f.operations() {
			w := httptest.NewRecorder()
			r := httptest.NewRequest(op.method, "http://localhost"+strings.Replace(op.path, "{name}", "n9", 1), nil)
			f.router.Handler().ServeHTTP(w, authtest.ArrivedOn(conn, r))
			if admitted := caller == own || roleOf(op.method, op.path) <= auth.Query; (w.Code != 401) != admitted {
				t.Errorf("%v from %s: HTTP %d %s", op, caller, w.Code, w.Body)
			}
			if w.Code == 401 && !strings.Contains(w.Body.String(), "use sudo") {
				t.Errorf("%v from %s lacks the simplest remedy: %s", op, caller, w.Body)
			}
		}
	}
}
