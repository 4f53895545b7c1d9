package main

import (
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

// File size limits, in MiB. A prompt file may exceed the request limit because of indentation.
const (
	maxSettingsMiB = 4
	maxPromptMiB   = 32
)

// readLimited reads a file, or standard input for "-", without reading past the limit.
func readLimited(path string, limitMiB int64) ([]byte, error) {
	f := os.Stdin
	if path != "-" {
		var err error
		if f, err = os.Open(path); err != nil {
			return nil, err
		}
		defer f.Close()
	}
	raw, err := bounded.ReadAll(f, limitMiB<<20)
	if errors.Is(err, bounded.ErrTooLarge) {
		return nil, fmt.Errorf("%q %w; check that it is the right file", f.Name(), err)
	}
	return raw, err
}

// decodeText removes a byte-order mark and converts UTF-16 that has one to UTF-8.
func decodeText(raw []byte) string {
	// These decoders replace invalid input instead of failing.
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	return string(text)
}

var sizePattern = regexp.MustCompile(`^([0-9]*\.?[0-9]+(?:E\+?[0-9]+)?) *([KMGT]?)I?B?$`)

// parseSize reads a number of bytes with an optional K, M, G or T (powers of 1024).
func parseSize(s string) (uint64, error) {
	if s == "" {
		return 0, nil
	}
	if m := sizePattern.FindStringSubmatch(strings.ToUpper(strings.TrimSpace(s))); m != nil {
		v, err := strconv.ParseFloat(m[1], 64)
		if m[2] != "" {
			v = math.Ceil(math.Ldexp(v, 10*(1+strings.Index("KMGT", m[2])))) // rounding down to 0 would mean unlimited
		}
		if err == nil && v == math.Trunc(v) && v <= 1<<63 {
			return uint64(v), nil
		}
	} else if v, err := strconv.ParseUint(s, 0, 63); err == nil { // YAML's 1_000_000 and 0x100000
		return v, nil
	}
	return 0, fmt.Errorf("%q is not a size like 512M or 24G", s)
}
