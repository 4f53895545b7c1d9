package indexer

import "context"

type uncountedKey struct{}

// WithUncounted marks the reads of a context as an operator's inspection. They are no traffic, so no node counts them.
func WithUncounted(ctx context.Context) context.Context {
	return context.WithValue(ctx, uncountedKey{}, true)
}

// Uncounted reports whether ctx derives from WithUncounted. It may be nil.
func Uncounted(ctx context.Context) bool { return ctx != nil && ctx.Value(uncountedKey{}) != nil }
