package trace

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"
)

const (
	// maxCodingTokens bounds the memory of a turn.
	maxCodingTokens = 1 << 22
	// sessionGap is the time between the starts of two sessions in FromCoding.
	sessionGap = 2 * time.Second
)

// CodingSession is a session of a coding agent: a line of coding_sessions.jsonl.
type CodingSession struct {
	Shared int          // tokens of the tool definitions, which all sessions begin with
	Turns  [][4]float64 // input tokens, output tokens, tokens in common with the previous turn, and seconds of thought
}

// ReadCodingSessions reads a file with at least one session.
func ReadCodingSessions(file string) (sessions []CodingSession, err error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	invalid := func(t [4]float64) bool { return t[0] < 1 || slices.Min(t[:]) < 0 || slices.Max(t[:]) > maxCodingTokens }
	for lines := json.NewDecoder(f); len(sessions) == 0 || lines.More(); {
		var s CodingSession
		if err := lines.Decode(&s); err != nil {
			return nil, fmt.Errorf("%s, session %d: %w", file, len(sessions)+1, err)
		}
		if s.Shared < 0 || s.Shared > maxCodingTokens || len(s.Turns) == 0 || slices.ContainsFunc(s.Turns, invalid) {
			return nil, fmt.Errorf("%s, session %d: expected at least one turn, prompts that are not empty, and numbers from 0 to %d", file, len(sessions)+1, maxCodingTokens)
		}
		sessions = append(sessions, s)
	}
	return sessions, nil
}

// GenerateCodingSessions returns n sessions that are shaped like the recorded ones.
func GenerateCodingSessions(n, turns int) (sessions []CodingSession) {
	random := rand.New(rand.NewPCG(1, 1))
	for range n {
		s, previous, input := CodingSession{Shared: 13000}, 0.0, 20000+50000*random.Float64()
		for range turns {
			s.Turns = append(s.Turns, [4]float64{input, 500 * random.ExpFloat64(), previous, min(20*random.ExpFloat64(), 60)})
			previous, input = input, input+2000*random.ExpFloat64()
		}
		sessions = append(sessions, s)
	}
	return sessions
}

// FromCoding returns the turns of overlapping sessions in time order. A prompt has IDs only for its whole trace blocks.
// It keeps the IDs that it has in common with the previous turn, and at least those of the tool definitions.
func FromCoding(sessions []CodingSession, tokensPerID int) *Trace {
	t := &Trace{TokensPerID: tokensPerID}
	var next uint32 // the tool definitions have the first IDs
	for _, s := range sessions {
		next = max(next, uint32(s.Shared/tokensPerID))
	}
	for i, s := range sessions {
		tools := s.Shared / tokensPerID
		r := Request{Time: time.Duration(i) * sessionGap, Session: uint32(i)}
		for n, turn := range s.Turns {
			ids := make([]uint32, int(turn[0])/tokensPerID)
			common := min(int(turn[2])/tokensPerID, len(r.IDs))
			for k := range ids {
				switch {
				case k < tools:
					ids[k] = uint32(k)
				case k < common:
					ids[k] = r.IDs[k]
				default:
					ids[k] = next
					next++
				}
			}
			r.Time += time.Duration(turn[3] * float64(time.Second))
			r.Turn = uint32(n)
			r.Input = uint32(turn[0])
			r.Output = uint32(turn[1])
			r.IDs = ids
			t.Requests = append(t.Requests, r)
		}
	}
	slices.SortStableFunc(t.Requests, func(a, b Request) int { return cmp.Compare(a.Time, b.Time) })
	return t
}
