package indexbench

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
)

// Job is one repetition of one arm of a row. Its JSON form is the input of a child process.
type Job struct {
	Row   string `json:"row"`
	Arm   string `json:"arm,omitempty"`   // one of Row.Arms
	Tape  string `json:"tape,omitempty"`  // file of the op list
	Trace string `json:"trace,omitempty"` // file of requests; empty = generated
	Quick bool   `json:"quick,omitempty"` // the short form
	// CPUProfile, if set, is the file for a profile of the measured part.
	CPUProfile string `json:"cpu_profile,omitempty"`
}

// RunJob runs a job in this process.
func RunJob(ctx context.Context, j Job) (Result, error) {
	row, err := findRow(j.Row)
	if err != nil {
		return Result{}, err
	}
	b := newBencher(ctx, j)
	if err := row.run(b); err != nil {
		return Result{}, fmt.Errorf("%s: %w", row.Name, err)
	}
	return b.result, nil
}

// Spawner runs a job in a new process and returns its Result as JSON.
type Spawner func(ctx context.Context, j Job) ([]byte, error)

// Self returns a Spawner that starts this program again with args; the program must
// then call ServeJob.
func Self(args ...string) Spawner {
	return func(ctx context.Context, j Job) ([]byte, error) {
		exe, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find this program: %w", err)
		}
		return Command(append([]string{exe}, args...)...)(ctx, j)
	}
}

// Command returns a Spawner that runs a program with the job on its standard input.
func Command(words ...string) Spawner {
	return func(ctx context.Context, j Job) ([]byte, error) {
		in, err := json.Marshal(j)
		if err != nil {
			return nil, err
		}
		cmd := exec.CommandContext(ctx, words[0], words[1:]...)
		var out, errs bytes.Buffer
		cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &out, &errs
		if err := cmd.Run(); err != nil {
			return nil, fmt.Errorf("%s %s: %w: %s", j.Row, j.Arm, err, strings.TrimSpace(errs.String()))
		}
		return out.Bytes(), nil
	}
}

// ServeJob is the child process's side of a Spawner: it reads a Job from r and writes the Result to w.
func ServeJob(ctx context.Context, r io.Reader, w io.Writer) error {
	var j Job
	if err := json.NewDecoder(r).Decode(&j); err != nil {
		return fmt.Errorf("read benchmark job: %w", err)
	}
	res, err := RunJob(ctx, j)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(w).Encode(res); err != nil {
		return fmt.Errorf("write result of %s: %w", j.Row, err)
	}
	return nil
}

// Do runs a job and decodes its result.
func (s Spawner) Do(ctx context.Context, j Job) (Result, error) {
	var r Result
	raw, err := s(ctx, j)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(raw, &r); err != nil {
		return r, fmt.Errorf("%s %s: result %q: %w", j.Row, j.Arm, raw, err)
	}
	return r, nil
}
