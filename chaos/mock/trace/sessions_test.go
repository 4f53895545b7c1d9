package trace

import (
	"fmt"
	"strings"
	"testing"
)

func sessionRow(session string, input, output int, ids string) string {
	return fmt.Sprintf(`{"delay":1,"session_id":%q,"input_length":%d,"output_length":%d,"hash_ids":[%s]}`+"\n", session, input, output, ids)
}

func TestRowsOfSessionsBecomeWholePrompts(t *testing.T) {
	for name, c := range map[string]struct{ file, want string }{
		"new input": {sessionRow("a", 1024, 0, "1,2") + sessionRow("a", 512, 0, "3"), "1024[1 2] 1536[1 2 4]"},
		"new input after responses, in two sessions": {
			sessionRow("a", 600, 100, "1,2") + sessionRow("b", 600, 0, "1,2") + sessionRow("a", 10, 400, "3") + sessionRow("b", 10, 0, "3") + sessionRow("a", 10, 0, "4"),
			"600[1 2] 600[1 2] 710[1 5] 610[1 6] 1120[1 5 7]",
		},
		"AIPerf's example": {sessionRow("a", 300, 40, "1") + sessionRow("a", 150, 20, "2"), "300[1] 490[3]"},
		"whole prompts":    {sessionRow("a", 600, 100, "1,2") + sessionRow("a", 1100, 0, "1,3,4"), "600[1 2] 1100[1 3 4]"},
		"whole prompts that begin short, and are compacted": {
			sessionRow("a", 100, 10, "1") + sessionRow("a", 600, 0, "2,3") + sessionRow("a", 700, 0, "2,4") + sessionRow("a", 800, 0, "2,5") + sessionRow("a", 90, 0, "6"),
			"100[1] 600[2 3] 700[2 4] 800[2 5] 90[6]",
		},
	} {
		var got []string
		for _, r := range read(t, c.file).Requests {
			got = append(got, fmt.Sprintf("%d%d", r.Input, r.IDs))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestSessionsThatCannotBeCompletedAreRefused(t *testing.T) {
	for want, file := range map[string]string{
		"do not continue each other": sessionRow("a", 512, 0, "1") + sessionRow("a", 1024, 0, "1,2") + sessionRow("a", 512, 0, "3") + sessionRow("a", 512, 0, "4"),
		"it has 2000000513 tokens":   sessionRow("a", 512, 2e9, "1") + sessionRow("a", 1, 0, "2"),
		"no 32-bit ID is left":       sessionRow("a", 512, 0, "4294967295") + sessionRow("a", 1, 0, "2"),
	} {
		if _, err := Read(strings.NewReader(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
