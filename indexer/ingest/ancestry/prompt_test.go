package ancestry

import (
	"reflect"
	"testing"
)

func TestContinuationEqualsTheWholePrompt(t *testing.T) {
	tokens := []uint32{1, 300, 70_000, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}
	for _, scheme := range []Schemes{VLLMPickle, VLLMPickleSeeded, VLLMCBOR, VLLMCBORSeeded} {
		for _, salt := range []string{"", "tenant"} {
			p, scope := Profile{Group: 3, BlockSize: 4, Seed: "7"}, NewScope(3, 0, 0)
			var whole, continued Directory
			whole.LearnPrompt(p, scheme, tokens, "", salt)
			tips, _ := whole.Tips(nil, scope, 0)
			var want, got Chain
			if !whole.Resolve(Key{scope, tips[0]}, &want) || len(want.Engines) != 4 {
				t.Fatalf("scheme %d: the prompt resolves to %+v", scheme, want)
			}

			p.Continued = true
			continued.LearnContinuation(p, want.Engines[0], tokens[4:])
			if continued.Version() != 0 {
				t.Errorf("scheme %d: an unknown block was continued", scheme)
			}
			continued.LearnPrompt(p, scheme, tokens[:8], "", salt)
			continued.LearnContinuation(p, want.Engines[0], tokens[4:12])
			continued.LearnContinuation(p, want.Engines[2], tokens[12:])
			if !continued.Resolve(Key{scope, tips[0]}, &got) || !reflect.DeepEqual(got, want) {
				t.Errorf("scheme %d, salt %q: got %+v, want %+v", scheme, salt, got, want)
			}
		}
	}
}
