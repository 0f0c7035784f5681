package pawl

// #include <pawl_guard.h>
import "C"

import (
	"context"
	"errors"
)

// A Code classifies an error. Use it as the target of [errors.Is].
type Code int

// Errors of clients, locks and guards.
const (
	ErrBusy        Code = C.PAWL_EBUSY        // TryLock found the lock held
	ErrTimeout     Code = C.PAWL_ETIMEOUT     // the lock stayed held until the deadline
	ErrCanceled    Code = C.PAWL_ECANCELLED   // the context was cancelled, or had already expired
	ErrLost        Code = C.PAWL_ELOST        // the lock expired or was revoked
	ErrUnreachable Code = C.PAWL_EUNREACHABLE // the service is down or too slow
	ErrDenied      Code = C.PAWL_EDENIED      // the service or file system denies access
	ErrUnsafe      Code = C.PAWL_EUNSAFE      // the configuration cannot provide the guarantee
	ErrInvalid     Code = C.PAWL_EINVALID     // an argument or URL is invalid
	ErrUnsupported Code = C.PAWL_EUNSUPPORTED // the backend lacks the feature
	ErrInternal    Code = C.PAWL_EINTERNAL    // out of memory or descriptors, or a bug in pawl
	ErrOverload    Code = C.PAWL_EOVERLOAD    // Config.MaxPending acquisitions are in progress
	ErrClosed      Code = C.PAWL_ECLOSED      // the client or guard is closed
	ErrSkipped     Code = C.PAWL_ESKIPPED     // Once dropped a call that no other host has run
	ErrReleased    Code = -1                  // Unlock has been called
)

// Refusals of a fence or guard.
const (
	ErrStaleToken Code = C.PAWL_GSTALE     // a later holder has raised the fence
	ErrWrongLock  Code = C.PAWL_GWRONGLOCK // another lock, or a server's lock, owns the fence
	ErrBadToken   Code = C.PAWL_GBADTOKEN  // the token is out of range or too far ahead
	ErrNoRecord   Code = C.PAWL_GNORECORD  // the resource has never been written or sealed
	ErrNoToken    Code = C.PAWL_GNOTOKEN   // the write has no token or no fence
)

// errPending means that an event will deliver the result.
const errPending Code = C.PAWL_EPENDING

func (c Code) Error() string {
	if c == ErrReleased {
		return "pawl: the lock has been released"
	}
	return "pawl: " + C.GoString(C.pawl_strerror(C.int(c)))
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
