package routebench

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/chaos/trace"
)

// wire is how a request reaches its engine.
type wire int

const (
	direct   wire = iota // a function call
	tokenIDs             // HTTP, with a prompt of token IDs
	text                 // HTTP, with a prompt of words
)

// requestBody returns a streamed completion request.
func requestBody(tr *trace.Trace, request, output int, w wire) []byte {
	body := make([]byte, 0, 128+4*tr.PromptTokens(request))
	body = fmt.Appendf(body, `{"model":%q,"stream":true,"max_tokens":%d,"prompt":`, model, output)
	if w == text {
		return append(appendText(append(body, '"'), tr, request), `"}`...)
	}
	body = append(body, '[')
	for _, token := range tr.AppendTokens(nil, request) {
		body = append(strconv.AppendUint(body, uint64(token), 10), ',')
	}
	return append(bytes.TrimSuffix(body, []byte(",")), "]}"...)
}

// appendText writes one random word of three letters per token, seeded by the trace's block ID.
// Text and tokens therefore share the same prefixes, at the four bytes per token of English.
func appendText(dst []byte, tr *trace.Trace, request int) []byte {
	left := tr.PromptTokens(request)
	for _, id := range tr.Requests[request].IDs {
		words, n := rand.NewPCG(uint64(id), 0), min(left, tr.TokensPerID)
		for range n {
			x := words.Uint64()
			dst = append(dst, 'a'+byte(x%26), 'a'+byte(x>>16%26), 'a'+byte(x>>32%26), ' ')
		}
		left -= n
	}
	return dst
}

// chunk reports that the client received the first or the last part of a response.
type chunk struct {
	request   int
	via       *generation // nil without a router
	last      bool
	predicted int
	basis     string
	err       error
}

// stream posts a request, reports the first chunk, and returns at the end of the response.
func (r *replayer) stream(ctx context.Context, base string, body []byte, c *chunk) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+"/v1/completions", bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := r.http.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(res.Body, 500)) // the status is the error
		return fmt.Errorf("%s: %q", res.Status, reason)
	}
	c.basis = res.Header.Get("X-Kvcluster-Basis")
	c.predicted, _ = strconv.Atoi(res.Header.Get("X-Kvcluster-Predicted-Tokens")) // only kvcluster sets it
	lines, events, complete := bufio.NewScanner(res.Body), 0, false
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: "))
		if !ok {
			continue // a separator or a keep-alive comment
		}
		if events++; events == 1 {
			r.chunks <- *c
		}
		complete = string(data) == "[DONE]"
	}
	if !complete {
		return errors.Join(errors.New("the stream ended early"), lines.Err())
	}
	return lines.Err()
}
