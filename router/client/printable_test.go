package client

import (
	"strings"
	"testing"
)

func TestPrintable(t *testing.T) {
	for _, s := range []string{"", "7", "worker-1", "größer", "模型", "a b", "100 %"} {
		if got := Printable(s); got != s {
			t.Errorf("%q became %q", s, got)
		}
	}
	for _, s := range []string{"\x1b[2J", "a\tb", "a\nb", "a\rb", "\x00", "\x7f", "\u009b31m", "\u202egnp.exe", "\xff"} {
		got := Printable(s)
		if got[0] != '"' || strings.ContainsAny(got, "\x1b\t\n\r\x00\x7f\u009b\u202e") {
			t.Errorf("%q became %q", s, got)
		}
	}
	if got, want := PrintableLines("all is well\n\x1b[1mbold\n"), "all is well\n\"\\x1b[1mbold\"\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
