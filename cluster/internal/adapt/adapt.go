// Package adapt completes a user's implementation of a released interface. Such an interface cannot gain methods,
// but the node calls only complete ones, so that tests and production run the same code.
//
// Each value is adapted once, where it enters. A complete value is returned unchanged, and all of this module's
// implementations are complete. An incomplete one keeps the optional methods that it has.
//
// Only this package and files named adapt.go may ask a value for further methods (capabilities_test.go).
package adapt

// Or returns v if it has the methods of the interface T, and substitute otherwise.
func Or[T any](v any, substitute T) T {
	if own, ok := v.(T); ok {
		return own
	}
	return substitute
}
