package picker

import (
	"net/http"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

func TestRefusalSaysWhenToRetry(t *testing.T) {
	refusal := request.NewError(http.StatusTooManyRequests, "deadline_unreachable", "full")
	refusal.RetryAfter = 7 * time.Second
	headers := map[string]string{}
	for _, h := range immediateReply(refusal).GetImmediateResponse().GetHeaders().GetSetHeaders() {
		headers[h.GetHeader().GetKey()] = string(h.GetHeader().GetRawValue())
	}
	if headers["retry-after"] != "7" || headers["content-type"] != "application/json" {
		t.Errorf("headers %v", headers)
	}
}
