package request

import "fmt"

// ReasonUnsupported is the msgpack conductor's code for a valid value that the server does not support.
const ReasonUnsupported = "unsupported"

// InvalidError reports a value of the right type that is not acceptable.
type InvalidError struct {
	Text   string
	Field  string // for Mooncake clients; may be ""
	Reason string // code for msgpack clients; "" = the default
}

func (e *InvalidError) Error() string { return e.Text }

func invalid(field, format string, args ...any) error {
	return &InvalidError{Text: fmt.Sprintf(format, args...), Field: field}
}

func unsupported(field, format string, args ...any) error {
	return &InvalidError{Text: fmt.Sprintf(format, args...), Field: field, Reason: ReasonUnsupported}
}

// ShapeError reports a well-formed body with a missing value, or one of the wrong shape.
type ShapeError struct{ text string }

func (e *ShapeError) Error() string { return e.text }

// MissingError is the ShapeError of an absent field.
type MissingError struct{ Field string }

func (e *MissingError) Error() string { return "missing field `" + e.Field + "`" }
func (e *MissingError) Unwrap() error { return &ShapeError{e.Error()} }

// FieldError adds the field's name to an error in its value.
type FieldError struct {
	Field string
	err   error
}

func (e *FieldError) Error() string { return fmt.Sprintf("%s: %v", e.Field, e.err) }
func (e *FieldError) Unwrap() error { return e.err }

// PackingError reports a packed body whose parts have the wrong lengths.
type PackingError struct{ text string }

func (e *PackingError) Error() string { return e.text }
