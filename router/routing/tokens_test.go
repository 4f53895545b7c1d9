package routing_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const vllmModels = `{"data":[{"id":"m","owned_by":"vllm"}]}`

// serveAs makes the engines list the models, and the index credit four tokens to e0.
func (s *scenario) serveAs(models string) {
	for _, e := range s.engines {
		e.Reply(routing.ModelsPath, models)
		e.Reply(request.GeneratePath, "{}")
	}
	s.credit("e0", 4)
}

// wantScored sends a request twice. Without scores it must be routed by its conversation, and say so.
func (s *scenario) wantScored(path, members string, scored bool) {
	s.Helper()
	first, _ := s.post(path, `{"model":"m",`+members+`}`)
	second, _ := s.post(path, `{"model":"m",`+members+`}`)
	h := second.Header
	want := map[bool]string{true: "cache 4", false: "no_prompt "}[scored]
	if got := h.Get(basisHeader) + " " + h.Get(predictedHeader); got != want || h.Get(workerHeader) != first.Header.Get(workerHeader) {
		s.Errorf("%s: %q at %s and %s, want %q", members, got, first.Header.Get(workerHeader), h.Get(workerHeader), want)
	}
}

func TestPromptThatTokenizeCannotShowGetsNoPrediction(t *testing.T) {
	const chat = `"messages":[{"role":"user","content":"hi"}],`
	for _, models := range []string{vllmModels, sglangModels} {
		runScenario(t, func(s *scenario) {
			s.serveAs(models)
			s.start(1)
			s.wantScored(request.CompletionsPath, `"prompt":"a","suffix":"b"`, false)
			s.wantScored(request.CompletionsPath, `"prompt":"a","suffix":""`, models == sglangModels)
			s.wantScored(request.CompletionsPath, `"prompt":"a","suffix":null`, true)
			s.wantScored(request.CompletionsPath, `"prompt":[1,2,3,4,5],"prompt_embeds":"AA=="`, false)
			s.wantScored(request.ChatPath, chat+`"kv_transfer_params":{"prompt_token_ids":[7,8]}`, false)
			s.wantScored(request.GeneratePath, `"text":"a","session_params":{"id":"s"}`, false)
			s.wantScored(request.GeneratePath, `"input_ids":[1,2,3,4,5],"input_embeds":[[0.5]]`, false)
		})
	}
}

func TestRenderRouteScoresACompletionWithASuffix(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.serveAs(vllmModels)
		for _, e := range s.engines {
			e.Reply(request.CompletionsPath+"/render", `[{"token_ids":[9,1,2,3,4,5]}]`)
		}
		s.start(1)
		s.wantScored(request.CompletionsPath, `"prompt":"a","suffix":"b"`, true)
	})
}

func TestToolChoiceIsScoredUnlessTheModelPrintsIt(t *testing.T) {
	const chat = `"messages":[{"role":"user","content":"hi"}],"tools":[{"type":"function","function":{"name":"f"}}],`
	// Each option has the sign by which the engine's token counter sees it.
	options := map[string]string{
		`"tool_choice":"required"`:                                  `"type":"any"`,
		`"tool_choice":"none"`:                                      `"type":"none"`,
		`"tool_choice":{"type":"function","function":{"name":"f"}}`: `"type":"tool"`,
		`"parallel_tool_calls":false`:                               `"disable_parallel_tool_use":true`,
	}
	for printed, sign := range options {
		runScenario(t, func(s *scenario) {
			s.serveAs(vllmModels)
			for _, e := range s.engines {
				e.Handle("/v1/messages/count_tokens", func(w http.ResponseWriter, r *http.Request) {
					body := string(checked(io.ReadAll(r.Body)))
					fmt.Fprintf(w, `{"input_tokens":%d}`, 9+20*strings.Count(body, "input_schema")+strings.Count(body, sign))
				})
			}
			s.start(1)
			s.wantScored(request.ChatPath, chat+`"tool_choice":"auto","parallel_tool_calls":true`, true)
			for option := range options {
				s.wantScored(request.ChatPath, chat+option, option != printed)
			}
		})
	}
}

func TestUnusedToolsAreScoredAtAnEngineThatRefusesAutomaticCalls(t *testing.T) {
	for count, scored := range map[int]bool{5: true, 6: false} { // /tokenize gives five tokens
		runScenario(t, func(s *scenario) {
			s.serveAs(vllmModels)
			for _, e := range s.engines {
				e.Handle("/v1/messages/count_tokens", func(w http.ResponseWriter, r *http.Request) {
					switch gjson.GetBytes(checked(io.ReadAll(r.Body)), "tool_choice.type").Str {
					case "":
						fmt.Fprint(w, `{"input_tokens":1}`)
					case "none":
						fmt.Fprintf(w, `{"input_tokens":%d}`, count)
					default:
						w.WriteHeader(http.StatusBadRequest)
					}
				})
			}
			s.start(1)
			s.wantScored(request.ChatPath, `"messages":[{"role":"user","content":"hi"}],"tools":[{}],"tool_choice":"none"`, scored)
		})
	}
}

// printResponseFormat is the /tokenize of a model whose template prints a response format, as Kimi K3's does.
func printResponseFormat(w http.ResponseWriter, r *http.Request) {
	if gjson.GetBytes(checked(io.ReadAll(r.Body)), "chat_template_kwargs.response_format").Exists() {
		fmt.Fprint(w, `{"tokens":[9,1,2,3,4,5]}`)
	} else {
		fmt.Fprint(w, `{"tokens":[1,2,3,4,5]}`)
	}
}

func TestResponseFormatIsScoredAtAnOlderEngineWhoseTemplateIgnoresIt(t *testing.T) {
	const chat = `"messages":[{"role":"user","content":"hi"}],"response_format":{"type":"json_object"}`
	runScenario(t, func(s *scenario) {
		s.serveAs(vllmModels)
		for _, e := range s.engines {
			e.Reply("/version", `{"version":"0.31.0"}`)
		}
		s.start(1)
		s.wantScored(request.ChatPath, chat, true)
		s.wantScored(request.ChatPath, chat+`,"reasoning_effort":"low"`, false)
	})
}

func TestOptionsThatAnOlderTokenizeIgnoresGetNoPrediction(t *testing.T) {
	const chat = `"messages":[{"role":"user","content":"hi"}],`
	for minor := 33; minor <= 35; minor++ {
		runScenario(t, func(s *scenario) {
			s.serveAs(vllmModels)
			for _, e := range s.engines {
				e.Reply("/version", fmt.Sprintf(`{"version":"0.%d.0"}`, minor))
				e.Handle("/tokenize", printResponseFormat)
			}
			s.start(1)
			s.wantScored(request.ChatPath, chat+`"response_format":{"type":"json_object"}`, minor >= 34)
			s.wantScored(request.ChatPath, chat+`"reasoning_effort":"low"`, minor >= 35)
			s.wantScored(request.ChatPath, chat+`"documents":[{"text":"d"}]`, minor >= 35)
		})
	}
}

func TestSGLangTokenizesWithParallelToolCalls(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:1]
		s.serveAs(sglangModels)
		s.start(1)
		s.wantScored(request.ChatPath, `"messages":[],"tools":[{}],"tool_choice":"required","parallel_tool_calls":false`, true)
		if body, _ := s.engines[0].Last("/tokenize"); !strings.Contains(body, `"parallel_tool_calls":false`) {
			s.Error(body)
		}
	})
}

func TestToolCallIDsAreShortenedForATokenizerThatRefusesThem(t *testing.T) {
	const messages = `"messages":[{"role":"user","content":"hi"},{"role":"assistant","tool_calls":[{"id":"call_0123456789abcdef"},{"id":"123456789"}]},` +
		`{"role":"tool","tool_call_id":"call_0123456789abcdef","content":"x"}]`
	for _, mistral := range []bool{true, false} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:1]
			e := s.engines[0]
			s.serveAs(vllmModels)
			e.Handle("/tokenize", func(w http.ResponseWriter, r *http.Request) {
				if mistral && strings.Contains(string(checked(io.ReadAll(r.Body))), "call_0") {
					w.WriteHeader(http.StatusBadRequest)
				}
				fmt.Fprint(w, `{"tokens":[1,2,3,4,5]}`)
			})
			s.start(1)
			s.wantScored(request.ChatPath, messages, true)
			want := messages
			if mistral {
				want = strings.ReplaceAll(messages, "call_0123456789abcdef", "789abcdef")
			}
			tokenized, _ := e.Last("/tokenize")
			if sent, _ := e.Last(request.ChatPath); `"messages":`+gjson.Get(tokenized, "messages").Raw != want || !strings.Contains(sent, messages) {
				s.Errorf("tokenized %s\nsent %s", tokenized, sent)
			}
		})
	}
}
