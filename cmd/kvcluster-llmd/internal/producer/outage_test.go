package producer

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"testing"
	"time"

	"github.com/llm-d/llm-d-router/pkg/common/observability/logging"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/datalayer"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/requesthandling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/scheduling"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"

	"github.com/kvcluster/kvcluster/router/client"
)

// llm-d skips remote prefill for an endpoint without a match.
func TestStalledIndexLeavesMatchesWithinTheProducersTimeout(t *testing.T) {
	stalled := make(chan client.Query)
	p, _, err := start(t, `"timeout":"500ms"`, stalled)
	if err != nil {
		t.Fatal(err)
	}
	if got := p.ProduceTimeout(); got < 900*time.Millisecond {
		t.Fatalf("llm-d waits for %v", got)
	}
	endpoint := scheduling.NewEndpoint(&datalayer.EndpointMetadata{Address: "10.0.0.1", Port: "8000"}, nil, nil)
	r := &scheduling.InferenceRequest{TargetModel: "m", Body: &requesthandling.InferenceRequestBody{TokenizedRequest: &scheduling.TokenizedRequest{
		Prompts: []requesthandling.PromptTokens{{TokenIDs: []uint32{1, 2, 3, 4}}},
	}}}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err = p.Produce(ctx, r, []scheduling.Endpoint{endpoint})
	if _, ok := endpoint.Get(p.matches); err != nil || !ok {
		t.Errorf("match %v, error %v", ok, err)
	}
}

func TestWarningsKeepTheirLevel(t *testing.T) {
	var out bytes.Buffer
	log.SetLogger(logging.NewLogger("test", zap.WriteTo(&out)))
	l := NewLogger(log.Log.WithName(Type))
	l.Info("first")
	l.Warn("second", "error", errors.New("stalled"))
	if !regexp.MustCompile(`^.*INFO.*first.*\n.*WARN.*second.*stalled.*\n$`).Match(out.Bytes()) {
		t.Errorf("got %s", &out)
	}
}
