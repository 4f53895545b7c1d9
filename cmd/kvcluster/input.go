package main

import (
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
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
	limit := limitMiB << 20
	tooLarge := fmt.Errorf("%q exceeds the size limit of %d MiB; check that it is the right file", f.Name(), limitMiB)
	if info, err := f.Stat(); err == nil && info.Size() > limit {
		return nil, tooLarge
	}
	raw, err := io.ReadAll(io.LimitReader(f, limit+1))
	if int64(len(raw)) > limit {
		return nil, tooLarge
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
