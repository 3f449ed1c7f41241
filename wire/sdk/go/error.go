// This file defines the error that operations return.

package pyralog

import (
	"errors"
	"fmt"
	"slices"
)

// Kind states whether a retry is safe.
type Kind string

// The kinds of errors.
const (
	Unavailable    Kind = "unavailable"    // No server could execute the request. A retry is safe.
	UnknownOutcome Kind = "unknownOutcome" // The request may have taken effect.
	Conflict       Kind = "conflict"       // The transaction was rolled back, and can run again.
	Fenced         Kind = "fenced"         // The group has removed the member.
	Access         Kind = "access"         // The login failed, or a permission is missing.
	NotFound       Kind = "notFound"       // A log or counter is missing or was replaced.
	Exists         Kind = "exists"         // The log already exists.
	OutOfRange     Kind = "outOfRange"     // The offset does not exist or was deleted.
	Invalid        Kind = "invalid"        // A parameter is invalid.
	Failed         Kind = "failed"         // The query failed, or any other error.
	Unverified     Kind = "unverified"     // The receipt is invalid.
)

// Error is an error from the server, the connection or the verification of a receipt. Find it with [errors.As].
// If a context ended the call, [errors.Is] also finds the context's error.
type Error struct {
	Kind     Kind
	Message  string
	SQLState string // The SQLSTATE of a failed statement, or empty.
	Hint     string // The server's advice on how to fix the error, or empty.
	cause    error
}

// Error returns the kind and the message.
func (e *Error) Error() string { return fmt.Sprintf("pyralog: %s: %s", e.Kind, e.Message) }

// Unwrap returns the underlying error, if any.
func (e *Error) Unwrap() error { return e.cause }

// KindOf returns the kind of the [Error] in err's chain, or the empty string if there is none.
func KindOf(err error) Kind {
	if found, ok := errors.AsType[*Error](err); ok {
		return found.Kind
	}
	return ""
}

func errorf(kind Kind, format string, values ...any) error {
	cause := fmt.Errorf(format, values...)
	return &Error{Kind: kind, Message: cause.Error(), cause: errors.Unwrap(cause)}
}

type wireError struct {
	Message string
	Data    struct {
		Kind           Kind
		SQLState, Hint string
	}
}

func (w *wireError) decode() error {
	kind := w.Data.Kind
	if !slices.Contains([]Kind{Unavailable, UnknownOutcome, Conflict, Fenced, Access, NotFound, Exists, OutOfRange, Invalid}, kind) {
		kind = Failed
	}
	return &Error{Kind: kind, Message: w.Message, SQLState: w.Data.SQLState, Hint: w.Data.Hint}
}
