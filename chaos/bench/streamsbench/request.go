package streamsbench

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

const chatPath = "/v1/chat/completions"

// chatBody returns the body of a streamed request for two tokens.
func chatBody(tr *trace.Trace, request int, turnEnds map[uint32]bool) []byte {
	body := fmt.Appendf(make([]byte, 0, 128+4*tr.PromptTokens(request)), `{"model":%q,"stream":true,"max_tokens":2,`, model)
	return append(appendMessages(body, tr, request, turnEnds), '}')
}

// asChats returns a trace in which each later turn begins with all of the previous one, and the
// IDs after which a turn ends. A recorded turn ends inside a block that the next one renames, so
// it is cut to whole blocks.
func asChats(tr *trace.Trace) (chats *trace.Trace, turnEnds map[uint32]bool) {
	chats, turnEnds = &trace.Trace{Requests: slices.Clone(tr.Requests), TokensPerID: tr.TokensPerID}, map[uint32]bool{}
	for _, previous := range workload.PreviousTurns(tr) {
		if previous >= 0 {
			r, whole := &chats.Requests[previous], tr.PromptTokens(previous)/tr.TokensPerID
			r.IDs, r.Input = r.IDs[:whole], uint32(whole*tr.TokensPerID)
			turnEnds[r.IDs[whole-1]] = true
		}
	}
	return chats, turnEnds
}

// appendMessages writes one random word of three letters per token, seeded by the trace's block ID.
// Text and tokens therefore share the same prefixes, at the four bytes per token of English. The
// first and last token of a turn are the roles that the mock engines add.
func appendMessages(dst []byte, tr *trace.Trace, request int, turnEnds map[uint32]bool) []byte {
	const user, reply = `{"role":"user","content":"`, `"},{"role":"assistant","content":""},`
	dst = append(dst, `"messages":[`+user...)
	left, opens := tr.PromptTokens(request), true
	for _, id := range tr.Requests[request].IDs {
		words, n := rand.NewPCG(uint64(id), 0), min(left, tr.TokensPerID)
		left -= n
		closes := left == 0 || turnEnds[id]
		for i := range n {
			if x := words.Uint64(); !(opens && i == 0 || closes && i == n-1) {
				dst = append(dst, 'a'+byte(x%26), 'a'+byte(x>>16%26), 'a'+byte(x>>32%26), ' ')
			}
		}
		if closes && left > 0 {
			dst = append(dst, reply+user...)
		}
		opens = closes
	}
	return append(dst, `"}]`...)
}

// post returns a response of status 200. key may be empty.
func post(ctx context.Context, client *http.Client, url, key string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	res, err := client.Do(req)
	if err != nil || res.StatusCode == http.StatusOK {
		return res, err
	}
	defer res.Body.Close()
	reason, _ := io.ReadAll(io.LimitReader(res.Body, 500)) // the status is the error
	return nil, fmt.Errorf("%s: %q", res.Status, reason)
}

// stream posts a request, and returns at the end of the response.
func stream(ctx context.Context, client *http.Client, url string, body []byte) error {
	res, err := post(ctx, client, url, "", body)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return readEvents(res.Body, func([]byte) {})
}

// readEvents passes the data of each event to seen. It fails unless the stream ends normally.
func readEvents(body io.Reader, seen func(data []byte)) error {
	lines, complete := bufio.NewScanner(body), false
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: "))
		if !ok {
			continue // a separator or a keep-alive comment
		}
		if bytes.HasPrefix(data, []byte(`{"error"`)) {
			return fmt.Errorf("the stream failed: %q", data)
		}
		seen(data)
		complete = string(data) == "[DONE]"
	}
	if !complete {
		return errors.Join(errors.New("the stream ended early"), lines.Err())
	}
	return lines.Err()
}
