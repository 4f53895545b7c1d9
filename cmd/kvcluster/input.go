package main

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/docker/go-units"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// File size limits, in MiB. A prompt file may exceed the request limit because of indentation.
const (
	maxSettingsMiB = 4
	maxPromptMiB   = 32
)

// decodeText removes a byte-order mark and converts UTF-16 that has one to UTF-8.
func decodeText(raw []byte) string {
	// These decoders replace invalid input instead of failing.
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	return string(text)
}

// parseSize reads a number of bytes with an optional K, M, G or T (powers of 1024). "" is 0.
func parseSize(s string) (uint64, error) {
	if s == "" {
		return 0, nil
	}
	size, err := units.RAMInBytes(strings.TrimSuffix(strings.TrimSpace(s), "i")) // Kubernetes writes 4Gi
	// The library truncates. A size that became 0 would mean unlimited, and 1.5 lacks its unit.
	plain, plainErr := strconv.ParseFloat(s, 64)
	truncated := size == 0 && strings.ContainsAny(s, "123456789") || plainErr == nil && plain != float64(size)
	if err != nil || truncated || size < 0 || size == math.MaxInt64 {
		return 0, fmt.Errorf("%q is not a size like 512M or 24G", s)
	}
	return uint64(size), nil
}
