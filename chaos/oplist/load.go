package oplist

import (
	"errors"
	"io/fs"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

// Load builds a list from the trace at path. If the file does not exist, it generates a trace of the same
// size and shape and reports generated. The published results then do not apply, but those of Expected do.
func Load(path string, cfg Config) (l *List, generated bool, err error) {
	t, err := trace.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		generated = true
		t, err = trace.Generate(trace.DefaultGenerate(12031))
	}
	if err != nil {
		return nil, generated, err
	}
	l, err = Build(t, cfg)
	return l, generated, err
}
