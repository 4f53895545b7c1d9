package trace

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrFormat is wrapped by errors about a malformed trace.
var ErrFormat = errors.New("malformed trace")

// maxLine bounds one row in bytes: a prompt of 1.5 million ids.
const maxLine = 16 << 20

// row is one line of the file. Pointers tell absent from zero.
type row struct {
	Timestamp *float64        `json:"timestamp"`
	Delay     *float64        `json:"delay"`
	Input     *float64        `json:"input_length"`
	Output    float64         `json:"output_length"`
	IDs       []float64       `json:"hash_ids"`
	Session   json.RawMessage `json:"session_id"`
}

// ReadFile reads a JSONL trace from a file; see Read.
func ReadFile(path string) (*Trace, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read trace: %w", err)
	}
	defer f.Close()
	t, err := Read(f)
	if err != nil {
		return nil, fmt.Errorf("read trace %s: %w", path, err)
	}
	return t, nil
}

// Read reads a JSONL trace with DefaultTokensPerID tokens per ID. An invalid row causes an error that wraps
// ErrFormat or ErrRange and names the line. Rows are never skipped, because that would distort the results.
func Read(r io.Reader) (*Trace, error) {
	s := bufio.NewScanner(transform.NewReader(r, unicode.BOMOverride(transform.Nop)))
	s.Buffer(make([]byte, 64<<10), maxLine)
	s.Split(linesOnce())
	b := reader{
		trace:    &Trace{TokensPerID: DefaultTokensPerID},
		sessions: make(map[string]uint32),
		last:     make(map[uint32]time.Duration),
	}
	line := 0
	for s.Scan() {
		line++
		text := bytes.TrimSpace(s.Bytes())
		if len(text) == 0 {
			continue
		}
		var w row
		if err := json.Unmarshal(text, &w); err != nil {
			return nil, fmt.Errorf("line %d: %w: %w (expected one JSON object per line)", line, ErrFormat, err)
		}
		if err := b.add(&w); err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
	}
	if err := s.Err(); errors.Is(err, bufio.ErrTooLong) {
		return nil, fmt.Errorf("line %d exceeds the limit of %d MiB; write one JSON object per line: %w", line+1, maxLine>>20, err)
	} else if err != nil {
		return nil, fmt.Errorf("line %d: %w", line+1, err)
	}
	if len(b.trace.Requests) == 0 {
		return nil, fmt.Errorf("%w: no rows", ErrFormat)
	}
	if 2*b.tooFewIDs > len(b.trace.Requests) {
		return nil, fmt.Errorf("%w: hash_ids covers less than input_length in %d of %d rows; write one ID per %d tokens", ErrFormat, b.tooFewIDs, len(b.trace.Requests), DefaultTokensPerID)
	}
	if err := cmp.Or(b.dropLeadIn(), b.trace.completeSessions()); err != nil {
		return nil, err
	}
	return b.trace, nil
}

// dropLeadIn starts the trace at its first request, so that Unix times and excerpts play at once.
func (b *reader) dropLeadIn() error {
	requests := b.trace.Requests
	first := slices.MinFunc(requests, func(a, b Request) int { return cmp.Compare(a.Time, b.Time) }).Time
	if ms := first.Milliseconds(); ms >= 1e9 && ms < 4e9 {
		return fmt.Errorf("%w: timestamp %d looks like Unix time in seconds; write milliseconds", ErrFormat, ms)
	}
	if first > time.Second {
		for i := range requests {
			requests[i].Time -= first
		}
	}
	return nil
}

// linesOnce is bufio.ScanLines in linear time. ScanLines searches the whole incomplete line
// again after every read, and the decoder reads only 4 KiB at a time.
func linesOnce() bufio.SplitFunc {
	searched := 0
	return func(data []byte, atEOF bool) (int, []byte, error) {
		if !atEOF && bytes.IndexByte(data[searched:], '\n') < 0 {
			searched = len(data)
			return 0, nil, nil
		}
		searched = 0
		return bufio.ScanLines(data, atEOF)
	}
}

// reader turns rows into requests.
type reader struct {
	trace     *Trace
	sessions  map[string]uint32        // text of session_id -> number
	turns     []uint32                 // rows so far, per session
	last      map[uint32]time.Duration // time of a named session's latest row
	previous  time.Duration            // time of the latest row
	tooFewIDs int                      // rows whose IDs do not cover their whole blocks
}

func (b *reader) add(w *row) error {
	if w.Input == nil {
		return fmt.Errorf("%w: input_length is missing", ErrFormat)
	}
	r := Request{}
	var err error
	if r.Input, err = tokens("input_length", *w.Input); err != nil {
		return err
	}
	if r.Output, err = tokens("output_length", w.Output); err != nil {
		return err
	}
	// Some traces also have IDs for the output, and some have none for a last partial block.
	switch most := (int(r.Input) + int(r.Output) + DefaultTokensPerID - 1) / DefaultTokensPerID; {
	case w.IDs == nil && r.Input > 0:
		return fmt.Errorf("%w: hash_ids is missing", ErrFormat)
	case len(w.IDs) > max(1, most):
		return fmt.Errorf("%w: %d hash_ids for an input_length of %d; write one ID per %d tokens", ErrFormat, len(w.IDs), r.Input, DefaultTokensPerID)
	case len(w.IDs) < int(r.Input)/DefaultTokensPerID:
		b.tooFewIDs++
	}
	r.IDs = make([]uint32, len(w.IDs))
	for i, id := range w.IDs {
		if id < 0 || id != math.Trunc(id) {
			return fmt.Errorf("hash_ids[%d] = %g: %w: not a whole number", i, id, ErrFormat)
		}
		if id > math.MaxUint32 {
			return fmt.Errorf("hash_ids[%d] = %.0f: %w: ids have 32 bits", i, id, ErrRange)
		}
		r.IDs[i] = uint32(id)
	}
	named, known, err := b.session(w, &r)
	if err != nil {
		return err
	}
	if r.Time, err = b.time(w, r.Session, named && known); err != nil {
		return err
	}
	r.Turn = b.turns[r.Session]
	b.turns[r.Session]++
	b.previous = r.Time
	if named {
		b.last[r.Session] = r.Time
	}
	b.trace.Requests = append(b.trace.Requests, r)
	return nil
}

// session sets the session of r. named reports whether the row has a session ID, and known whether an
// earlier row had the same one.
func (b *reader) session(w *row, r *Request) (named, known bool, err error) {
	if len(w.Session) == 0 || string(w.Session) == "null" {
		r.Session = uint32(len(b.turns))
		b.turns = append(b.turns, 0)
		return false, false, nil
	}
	key := string(w.Session)
	if key[0] == '"' {
		if err := json.Unmarshal(w.Session, &key); err != nil {
			return false, false, fmt.Errorf("session_id: %w: %w", ErrFormat, err)
		}
	} else if _, err := strconv.ParseFloat(key, 64); err != nil {
		return false, false, fmt.Errorf("session_id %s: %w: neither a number nor a text", key, ErrFormat)
	} else if whole, fraction, _ := strings.Cut(key, "."); strings.Trim(fraction, "0") == "" {
		key = whole // 3.0 and 3 are one session
	}
	n, ok := b.sessions[key]
	if !ok {
		n = uint32(len(b.turns))
		b.sessions[key] = n
		b.turns = append(b.turns, 0)
	}
	r.Session = n
	return true, ok, nil
}

func (b *reader) time(w *row, session uint32, continues bool) (time.Duration, error) {
	base, ms := time.Duration(0), 0.0
	switch {
	case w.Timestamp != nil:
		ms = *w.Timestamp
	case w.Delay != nil:
		ms, base = *w.Delay, b.previous
		if continues {
			base = b.last[session]
		}
	default:
		return 0, fmt.Errorf("%w: neither timestamp nor delay", ErrFormat)
	}
	if ms < 0 || ms > float64(math.MaxInt64/2)/1e6 {
		return 0, fmt.Errorf("time %g ms: %w; timestamp and delay are milliseconds", ms, ErrRange)
	}
	whole, fraction := math.Modf(ms) // a Unix time in nanoseconds exceeds the precision of float64
	at := base + time.Duration(whole)*time.Millisecond + time.Duration(math.Round(fraction*1e6))
	if at < 0 {
		return 0, fmt.Errorf("time %g ms after %s: %w", ms, base, ErrRange)
	}
	return at, nil
}

func tokens(field string, v float64) (uint32, error) {
	if v != math.Trunc(v) {
		return 0, fmt.Errorf("%s %g: %w: not a whole number", field, v, ErrFormat)
	}
	if v < 0 || v > math.MaxInt32 {
		return 0, fmt.Errorf("%s %g: %w", field, v, ErrRange)
	}
	return uint32(v), nil
}

// Write writes the trace as JSONL. Rows of sessions with more than one turn carry
// their session number.
func (t *Trace) Write(w io.Writer) error {
	turns := make([]uint32, t.Sessions())
	for i := range t.Requests {
		turns[t.Requests[i].Session]++
	}
	out := bufio.NewWriter(w)
	var line []byte
	for i := range t.Requests {
		r := &t.Requests[i]
		line = append(line[:0], `{"timestamp": `...)
		line = strconv.AppendFloat(line, float64(r.Time)/1e6, 'f', -1, 64)
		line = append(line, `, "input_length": `...)
		line = strconv.AppendUint(line, uint64(r.Input), 10)
		line = append(line, `, "output_length": `...)
		line = strconv.AppendUint(line, uint64(r.Output), 10)
		line = append(line, `, "hash_ids": [`...)
		for j, id := range r.IDs {
			if j > 0 {
				line = append(line, ", "...)
			}
			line = strconv.AppendUint(line, uint64(id), 10)
		}
		line = append(line, ']')
		if turns[r.Session] > 1 {
			line = append(line, `, "session_id": `...)
			line = strconv.AppendUint(line, uint64(r.Session), 10)
		}
		line = append(line, "}\n"...)
		if _, err := out.Write(line); err != nil {
			return fmt.Errorf("write trace: row %d: %w", i, err)
		}
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write trace: %w", err)
	}
	return nil
}
