package request

import (
	"math"
	"testing"
)

func TestWork(t *testing.T) {
	const all = math.MaxInt
	for _, c := range []struct {
		path, members         string
		samples, vllm, sglang int
	}{
		{ChatPath, `"n":null,"logprobs":true,"prompt_logprobs":null,"echo":false`, 1, all, all},
		{ChatPath, `"n":4,"best_of":9`, 4, all, all},
		{ChatPath, `"n":"3","echo":true`, 3, 0, all},
		{ChatPath, `"n":-1,"prompt_logprobs":0`, 1, 0, all},
		{ChatPath, `"n":1e12`, maxSamples, all, all},
		{CompletionsPath, `"prompt":[1,2,3],"echo":true,"logprobs":null`, 1, all, all},
		{CompletionsPath, `"prompt":[[1,2],[3]],"n":2,"logprobs":1`, 4, all, all},
		{CompletionsPath, `"prompt":["a,b"],"echo":true,"logprobs":0`, 1, 0, all},
		{CompletionsPath, `"prompt":["a","b","c"],"echo":true,"logprobs":2`, 3, 0, 0},
		{GeneratePath, `"text":"a","n":9,"logprob_start_len":5`, 1, all, all},
		{GeneratePath, `"text":"a","sampling_params":{"n":2,"beam_width":4},"return_logprob":true`, 4, all, all},
		{GeneratePath, `"text":"a","return_logprob":true,"logprob_start_len":-1`, 1, all, all},
		{GeneratePath, `"text":["a","b"],"sampling_params":[{"n":2}],"return_logprob":[true],"logprob_start_len":[5]`, 4, 5, 5},
		{MessagesPath, `"n":4,"echo":true`, 0, all, all},
	} {
		f, err := Parse([]byte("{" + c.members + "}"))
		if err != nil {
			t.Fatal(err)
		}
		w := f.Work(c.path)
		if w.Samples != c.samples || w.Readable(VLLM) != c.vllm || w.Readable(SGLang) != c.sglang {
			t.Errorf("%s %s: %+v", c.path, c.members, w)
		}
	}
}

func FuzzWork(f *testing.F) {
	f.Add(`{"prompt":[["a"] , [1]],"text":[ ],"input_ids":[[1],[2]],"n":7,"return_logprob":1,"logprob_start_len":1e99}`)
	f.Fuzz(func(t *testing.T, body string) {
		fields, _ := Parse([]byte(body))
		for _, path := range promptPaths {
			if w := fields.Work(path); w.Samples < 0 || w.Samples > maxSamples*maxSamples || w.Readable(SGLang) < 0 {
				t.Errorf("%s: %+v", path, w)
			}
		}
	})
}
