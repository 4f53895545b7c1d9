package api

import "testing"

func FuzzParseWholePrompt(f *testing.F) {
	for _, header := range []string{"", "3/4", "5/4", "-1/4", "1/", "1/2/3", "1/4294967296"} {
		f.Add(header)
	}
	f.Fuzz(func(t *testing.T, header string) {
		w := ParseWholePrompt(header)
		if w.Matched > w.Blocks || ParseWholePrompt(w.String()) != w {
			t.Errorf("%q gives %v", header, w)
		}
	})
}
