package pawl

import (
	"context"
	"errors"
)

// A Code classifies an error. Use it as the target of [errors.Is].
type Code int

// Errors of clients, locks and guards. The numbers are those of libpawl, which keeps them stable.
const (
	ErrBusy        Code = 1  // TryLock found the lock held
	ErrTimeout     Code = 2  // the lock stayed held until the deadline
	ErrCanceled    Code = 3  // the context was cancelled, or had already expired
	ErrLost        Code = 4  // the lock expired or was revoked
	ErrUnreachable Code = 5  // the service is down or too slow
	ErrDenied      Code = 6  // the service or file system denies access
	ErrUnsafe      Code = 7  // the configuration cannot provide the guarantee
	ErrInvalid     Code = 8  // an argument or URL is invalid
	ErrUnsupported Code = 9  // the backend lacks the feature
	ErrInternal    Code = 10 // out of memory or descriptors, or a bug in pawl
	ErrOverload    Code = 11 // Config.MaxPending acquisitions are in progress
	ErrClosed      Code = 12 // the client or guard is closed
	ErrSkipped     Code = 14 // Once dropped a call that no other host has run
	ErrReleased    Code = -1 // Unlock has been called
)

// Refusals of a fence or guard.
const (
	ErrStaleToken Code = 101 // a later holder has raised the fence
	ErrWrongLock  Code = 102 // another lock, or a server's lock, owns the fence
	ErrBadToken   Code = 103 // the token is out of range or too far ahead
	ErrNoRecord   Code = 104 // the resource has never been written or sealed
	ErrNoToken    Code = 105 // the write has no token or no fence
)

// errPending means that an event will deliver the result.
const errPending Code = 13

var codeTexts = map[Code]string{
	ErrBusy:        "busy",
	ErrTimeout:     "timed out",
	ErrCanceled:    "cancelled",
	ErrLost:        "lock lost",
	ErrUnreachable: "service unreachable",
	ErrDenied:      "denied",
	ErrUnsafe:      "unsafe configuration",
	ErrInvalid:     "invalid argument",
	ErrUnsupported: "not supported",
	ErrInternal:    "internal error",
	ErrOverload:    "overloaded",
	ErrClosed:      "client closed",
	errPending:     "in progress",
	ErrSkipped:     "skipped",
	ErrReleased:    "the lock has been released",
	ErrStaleToken:  "stale token",
	ErrWrongLock:   "wrong lock",
	ErrBadToken:    "damaged token",
	ErrNoRecord:    "no such record",
	ErrNoToken:     "no token",
}

func (c Code) Error() string {
	if text, known := codeTexts[c]; known {
		return "pawl: " + text
	}
	return "pawl: unknown code"
}

// An Error describes a failure. [errors.Is] matches both its Code and its Cause.
type Error struct {
	Code    Code
	Message string // never contains a secret
	Cause   error  // the error of the context or client library, or nil
}

func (e *Error) Error() string { return "pawl: " + e.Message }

// Is reports whether target is the error's code.
func (e *Error) Is(target error) bool { return target == e.Code }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

func newError(code Code, message string) error {
	return &Error{Code: code, Message: message}
}

// contextError describes a context that is done. It matches both ctx.Err and the context's cause.
func contextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	return &Error{ErrCanceled, "stopped waiting: " + cause.Error(), errors.Join(ctx.Err(), cause)}
}

// noReplyError describes a context that ended while the service owed a reply.
func noReplyError(ctx context.Context) error {
	if ctx.Err() != context.DeadlineExceeded {
		return contextError(ctx)
	}
	return &Error{ErrUnreachable, "the service did not reply before the deadline",
		errors.Join(ctx.Err(), context.Cause(ctx))}
}
