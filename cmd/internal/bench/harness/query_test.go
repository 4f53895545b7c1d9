package harness

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"
)

// A backlog mark lasts for a time, however often the node is asked.
func TestRetriesOutlastABacklogMark(t *testing.T) {
	first := sync.OnceValue(time.Now)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"partial":%v,"missing":["n2 is behind"]}`, time.Since(first()) < 200*time.Millisecond)
	}))
	defer server.Close()
	node, err := NewNode(nil, server.URL, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var missing []string
	a, err := queryUntilComplete(t.Context(), []*Node{node}, 0, []byte("{}"), func(a Response) { missing = a.Missing })
	if err != nil || a.Partial || len(missing) != 1 {
		t.Errorf("got %+v, %v after a response that lacked %q", a, err, missing)
	}
}
