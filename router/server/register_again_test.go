package server

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// handlerTransport calls a handler, and fails if the request's deadline has passed meanwhile.
type handlerTransport struct{ handler http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if r.Body == nil {
		r.Body = http.NoBody
	}
	response := httptest.NewRecorder()
	h.handler.ServeHTTP(response, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return response.Result(), nil
}

// A controller restarts, and registers the workers of a large fleet again.
func TestRegisteringAgainWaitsForNoSurvey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := &surveyedCluster{quietCluster: newQuietCluster(t, 3000)}
		r := New(Config{}, fleet, slog.New(slog.DiscardHandler))
		defer r.Close()
		options := client.Options{Timeout: 100 * time.Millisecond, Transport: handlerTransport{r.Handler()}}
		controller, err := client.NewWithOptions("node", options)
		if err != nil {
			t.Fatal(err)
		}
		register := func(instance int, endpoint string) (bool, error) {
			time.Sleep(time.Millisecond)
			return controller.Register(t.Context(), client.Registration{
				Instance:     api.ID(strconv.Itoa(instance)),
				Model:        "m",
				BlockSize:    16,
				Registration: api.Registration{Endpoint: endpoint},
			})
		}
		for i := range 5 {
			if created, err := register(i, "tcp://h:"+strconv.Itoa(i)); created || err != nil {
				t.Errorf("worker %d: created %t, error %v", i, created, err)
			}
		}
		_, err = register(7, "tcp://other:1")
		if refusal, ok := errors.AsType[*client.Error](err); !ok || refusal.Status != http.StatusConflict {
			t.Errorf("a different registration: %v, want status 409", err)
		}
		if got := fleet.surveys.Load(); got != 0 {
			t.Errorf("the streams' states were collected %d times", got)
		}
	})
}

func TestWorkersOfOneInstance(t *testing.T) {
	r := New(Config{}, &surveyedCluster{quietCluster: newQuietCluster(t, 20)}, slog.New(slog.DiscardHandler))
	defer r.Close()
	c, err := client.NewWithOptions("node", client.Options{Transport: handlerTransport{handler: r.Handler()}})
	if err != nil {
		t.Fatal(err)
	}
	for _, form := range []string{"", "view=routing", "streams=false", "view=routing&streams=false"} {
		for filter, want := range map[string][]api.ID{
			"instance_id=1":                     {"1"},
			"instance_id=1&model_name=m":        {"1"},
			"instance_id=1&model_name=other":    nil,
			"instance_id=1&routing_group=other": nil,
			"instance_id=unknown":               nil,
		} {
			params, _ := url.ParseQuery(filter + "&" + form)
			var workers []api.Worker
			if err := c.Get(t.Context(), "/workers", params, &workers); err != nil {
				t.Fatal(err)
			}
			var got []api.ID
			for _, w := range workers {
				got = append(got, w.Instance)
			}
			if workers == nil || !slices.Equal(got, want) {
				t.Errorf("%s: %v, want %v", params.Encode(), workers, want)
			}
		}
	}
	err = c.Get(t.Context(), "/workers", url.Values{"streams": {"no"}}, new([]api.Worker))
	if refusal, ok := errors.AsType[*client.Error](err); !ok || refusal.Status != http.StatusBadRequest {
		t.Errorf("streams=no: %v, want status 400", err)
	}
}
