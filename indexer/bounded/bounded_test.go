package bounded

import (
	"errors"
	"strings"
	"testing"
)

func TestOnlyLongerInputFails(t *testing.T) {
	const limit = 1 << 20
	if text, err := ReadAll(strings.NewReader(strings.Repeat("a", limit)), limit); err != nil || len(text) != limit {
		t.Errorf("at the limit: %d bytes, %v", len(text), err)
	}
	_, err := ReadAll(strings.NewReader(strings.Repeat("a", limit+1)), limit)
	if !errors.Is(err, ErrTooLarge) || err.Error() != "exceeds the size limit of 1 MiB" {
		t.Errorf("beyond the limit: %v", err)
	}
}
