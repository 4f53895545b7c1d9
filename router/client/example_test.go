package client_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
)

func Example() {
	// Two stand-ins for nodes: the first is overloaded.
	n1 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer n1.Close()
	n2 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"instances":{"7":{"longest_matched":4,"gpu":4,"dp":{"0":4}}},"partial":true,"missing":["partition 3"]}`)
	}))
	defer n2.Close()

	index, err := client.New(n1.URL+","+n2.URL, 5*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer index.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	scores, err := index.Query(ctx, client.Query{Model: "llama-3", Tokens: []uint32{1, 2, 3, 4, 5}})
	if err != nil {
		log.Fatal(err)
	}
	for worker, score := range scores.Instances {
		fmt.Printf("worker %s holds %d tokens on rank 0\n", worker, score.Rank(0))
	}
	if !scores.Complete() {
		fmt.Println("missing:", scores.Missing)
	}
	// Output:
	// worker 7 holds 4 tokens on rank 0
	// missing: [partition 3]
}
