package api

import "testing"

func FuzzParseWorkerDigests(f *testing.F) {
	var seed WorkerDigests
	seed.Add("7", 0xfeedbeef)
	f.Add(seed.String())
	f.Add("none")
	f.Fuzz(func(t *testing.T, text string) {
		d := ParseWorkerDigests(text)
		if d == nil {
			if text == seed.String() {
				t.Fatal("valid digests are refused")
			}
			return
		}
		if again := ParseWorkerDigests(d.String()); again == nil || *again != *d {
			t.Fatalf("%q does not survive a round trip", text)
		}
	})
}
