package server

import (
	"io"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

type fixedBudget struct{ share, used atomic.Int64 }

func (b *fixedBudget) Share() int64    { return b.share.Load() }
func (b *fixedBudget) Add(bytes int64) { b.used.Add(bytes) }

// newBudget checks at the end of the test that all memory was released.
func newBudget(t *testing.T, share int64) *fixedBudget {
	b := new(fixedBudget)
	b.share.Store(share)
	t.Cleanup(func() {
		if n := b.used.Load(); n != 0 {
			t.Errorf("%d bytes were not released", n)
		}
	})
	return b
}

func paddedQuery(length int) string {
	const query = `{"token_ids":[1],"model_name":"m"}`
	return query[:1] + strings.Repeat(" ", length-len(query)) + query[1:]
}

func record(r *Router, method, path string, body io.Reader) *httptest.ResponseRecorder {
	req, w := httptest.NewRequest(method, path, body), httptest.NewRecorder()
	req.Header.Set("Content-Type", "application/json")
	r.Handler().ServeHTTP(w, req)
	return w
}

func wantRefusal(t *testing.T, w *httptest.ResponseRecorder) {
	t.Helper()
	if w.Code != 503 || w.Header().Get("Retry-After") == "" || !strings.Contains(w.Body.String(), "memory budget") {
		t.Errorf("got %d %v %.100s, want a refusal", w.Code, w.Header(), w.Body)
	}
}

func TestSmallQueriesPassRefusedLargeOnes(t *testing.T) {
	f := setup(t, Config{Memory: newBudget(t, 8<<20), QueueTimeout: time.Millisecond})
	f.register("1", 0)
	huge := paddedQuery(3 << 20)
	body, upload := io.Pipe()
	status := make(chan int)
	go func() { status <- record(f.router, "POST", "/query", body).Code }()
	if _, err := io.WriteString(upload, huge); err != nil {
		t.Fatal(err)
	}
	refused := strings.NewReader(huge)
	wantRefusal(t, record(f.router, "POST", "/query", refused))
	if refused.Len() > 0 {
		t.Error("the refused body was not read, so its client may see a broken connection")
	}
	for _, length := range []int{100, largeBody, hugeBody} {
		f.mustPost("/query", paddedQuery(length), 200)
	}
	upload.Close()
	if code := <-status; code != 200 {
		t.Errorf("the admitted query got %d", code)
	}
	f.mustPost("/query", huge, 200)
	f.mustPost("/query", huge[1:], 422)
}

func TestEnvoyMayRepeatOnlyAQueryThatIsTooLargeForThisNode(t *testing.T) {
	const length = 2 * largeBody
	for name, c := range map[string]struct {
		share  int64
		places int
		busy   bool
	}{
		"memory in use":     {bodyFactor * hugeBody, 2, true},
		"no place":          {1 << 30, 1, true},
		"too little memory": {largeBody, 2, false},
	} {
		f := setup(t, Config{Memory: newBudget(t, c.share), MaxLargeBodies: c.places, QueueTimeout: time.Millisecond})
		stalled, sender := io.Pipe()
		var first sync.WaitGroup
		first.Go(func() { record(f.router, "POST", "/query", stalled) })
		if _, err := io.WriteString(sender, paddedQuery(length)); err != nil {
			t.Fatal(err)
		}
		w := record(f.router, "POST", "/query", strings.NewReader(paddedQuery(hugeBody)))
		sender.Close()
		first.Wait()
		final := w.Header().Get("x-envoy-ratelimited") != ""
		if w.Code != 503 || final != c.busy || w.Header().Get(api.OverloadedHeader) != "" {
			t.Errorf("%s: %d %v", name, w.Code, w.Header())
		}
	}
}

func TestBodiesAtTheLimitsOfSizeClasses(t *testing.T) {
	f := setup(t, Config{Memory: newBudget(t, 16<<20)})
	f.register("1", 0)
	for class := range sizeClass(sizeClasses) {
		for extra := range 3 {
			query, want := paddedQuery(int(class.bytes())+extra), 200
			if len(query) > MaxQueryBody {
				want = 413
			}
			f.mustPost("/query", query, want)
			if w := record(f.router, "POST", "/query", io.MultiReader(strings.NewReader(query))); w.Code != want {
				t.Errorf("%d bytes without a declared length: got %d, want %d", len(query), w.Code, want)
			}
		}
	}
}

func TestLargeResponsesNeedMemory(t *testing.T) {
	budget := newBudget(t, 0)
	f := setup(t, Config{Memory: budget})
	for i := range 200 {
		f.register(strconv.Itoa(i), 0)
	}
	for _, path := range []string{"/dump", "/workers", "/explain?model_name=m&instance_id=1&block_hashes=1" + strings.Repeat(",1", 500)} {
		budget.share.Store(1 << 10)
		wantRefusal(t, record(f.router, "GET", path, nil))
		budget.share.Store(1 << 20)
		if w := record(f.router, "GET", path, nil); w.Code != 200 {
			t.Errorf("%.20s with enough memory: got %d", path, w.Code)
		}
	}
}
