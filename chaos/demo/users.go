package demo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// trafficModel is the model that the demo's simulated users chat with.
	trafficModel     = "assistant"
	trafficUsers     = 60
	trafficThinkTime = 7 * time.Second
	// trafficApps is the number of system prompts, each of which many conversations share.
	trafficApps = 6
	// clockApp puts the time into its system prompt, after clockPosition words. That changes the prefix of all later tokens.
	clockApp, clockPosition = 0, 40
)

type chatMessage struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// chatUser holds one streamed conversation after another. A turn repeats the earlier ones, so it can hit the cache.
type chatUser struct {
	url       string
	random    *rand.Rand
	thinkTime time.Duration // mean pause before a turn
	tenant    *tenant
}

func (u chatUser) run(ctx context.Context) {
	for ctx.Err() == nil {
		_ = u.converse(ctx, u.random.Uint64N(trafficApps)) // the dashboard counts failed requests, and the user starts over
	}
}

func (u chatUser) converse(ctx context.Context, app uint64) error {
	messages := []chatMessage{{Role: "system"}}
	for range 2 + u.random.IntN(6) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Duration(u.random.Int64N(int64(2 * u.thinkTime)))):
		}
		messages[0].Content = systemPrompt(app, time.Now())
		messages = append(messages, chatMessage{"user", randomWords(u.random, 20, 400)})
		reply, err := u.send(ctx, messages)
		if err != nil {
			return err
		}
		messages = append(messages, chatMessage{"assistant", reply})
	}
	return nil
}

func systemPrompt(app uint64, now time.Time) string {
	words := strings.Fields(randomWords(rand.New(rand.NewPCG(app, 0)), 200, 500))
	if app == clockApp {
		words[clockPosition] = now.Format(time.RFC3339Nano)
	}
	return strings.Join(words, " ")
}

// send streams one completion and returns its text.
func (u chatUser) send(ctx context.Context, messages []chatMessage) (string, error) {
	body, err := json.Marshal(map[string]any{
		"model": trafficModel, "messages": messages, "max_tokens": 30 + u.random.IntN(120),
		"stream": true, "stream_options": map[string]bool{"include_usage": true}, "service_tier": u.tenant.tier,
	})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.url, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+u.tenant.key)
	sent := time.Now()
	res, err := trafficClient.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	events := bufio.NewReader(res.Body)
	if _, err := events.Peek(1); err == nil && res.StatusCode == http.StatusOK {
		u.tenant.record(time.Since(sent))
	}
	stream, err := io.ReadAll(events)
	if res.StatusCode != http.StatusOK {
		err = errors.Join(err, fmt.Errorf("chat: HTTP %d", res.StatusCode))
	}
	var reply strings.Builder
	for line := range bytes.Lines(stream) {
		var chunk struct {
			Choices []struct {
				Delta chatMessage `json:"delta"`
			} `json:"choices"`
		}
		if json.Unmarshal(bytes.TrimPrefix(line, []byte("data:")), &chunk) == nil && len(chunk.Choices) > 0 {
			reply.WriteString(chunk.Choices[0].Delta.Content)
		}
	}
	return reply.String(), err
}

// trafficClient ignores HTTP_PROXY and keeps a connection per user.
var trafficClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: trafficUsers + batchInFlight}}

// randomWords returns between least and most words, each of which is one token of a mock engine.
func randomWords(random *rand.Rand, least, most int) string {
	words := make([]string, least+random.IntN(most-least))
	for i := range words {
		words[i] = strconv.FormatUint(random.Uint64N(50_000), 36)
	}
	return strings.Join(words, " ")
}
