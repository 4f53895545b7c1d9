package scoring

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

func TestOnlyPlainToolTurnsAreTrustedUntilTheirFirstCheck(t *testing.T) {
	l := &New(t.Context(), Config{}).turnChecks
	for _, k := range []turnKind{
		{added: request.Tool | request.User}, {added: request.Tool | request.System}, {added: request.Answer},
		{open: request.Tool | request.Reasoning, added: request.Tool},
	} {
		if keeps, _ := l.keeps(k); keeps {
			t.Errorf("%+v is trusted without a check", k)
		}
	}
	plain := turnKind{open: request.Tool, added: request.Tool}
	for range 2 { // a busy tokenizer skips a check
		if keeps, _ := l.keeps(plain); !keeps || !l.trusted(plain) {
			t.Error("a plain tool turn waits, or is not checked")
		}
	}
	l.checked(plain, false)
	if keeps, _ := l.keeps(plain); keeps {
		t.Error("it is still trusted after a rewrite")
	}
}
