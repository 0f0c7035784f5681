package pawl

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// A Code classifies an error. Use it as the target of [errors.Is].
type Code int

// Errors of clients and locks. The numbers are those of libpawl, which keeps them stable.
const (
	ErrBusy        Code = 1  // another holder has the lock
	ErrTimeout     Code = 2  // the lock stayed held until the deadline; also matches ErrBusy
	ErrCanceled    Code = 3  // the context was cancelled, or had already expired
	ErrLost        Code = 4  // the lock expired or was revoked
	ErrUnreachable Code = 5  // the service is down or too slow
	ErrDenied      Code = 6  // the service or file system denies access
	ErrUnsafe      Code = 7  // the configuration cannot provide the guarantee
	ErrInvalid     Code = 8  // an argument or URL is invalid
	ErrUnsupported Code = 9  // the backend lacks the feature
	ErrInternal    Code = 10 // out of memory or descriptors, or a bug in pawl
	ErrOverload    Code = 11 // Config.MaxPending acquisitions are in progress
	ErrClosed      Code = 12 // the client is closed
	ErrSkipped     Code = 14 // Once began more than a period ago, or a later period is done
	ErrTicket      Code = 16 // the ticket has been used, has expired, or its lock was broken
	ErrReleased    Code = -1 // Unlock has been called
)

// Refusals of a fence.
const (
	ErrStaleToken Code = 101 // another holder has raised the fence
	ErrWrongLock  Code = 102 // the lock is local, but a server's lock has raised the fence
	ErrBadToken   Code = 103 // the token is out of range or too far ahead
	ErrNoToken    Code = 104 // the write has no token or no fence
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
	ErrTicket:      "ticket no longer valid",
	ErrReleased:    "the lock has been released",
	ErrStaleToken:  "stale token",
	ErrWrongLock:   "local token",
	ErrBadToken:    "damaged token",
	ErrNoToken:     "no token",
}

func (c Code) Error() string {
	if text, known := codeTexts[c]; known {
		return "pawl: " + text
	}
	return "pawl: unknown code"
}

// A Reason says why a lock was lost.
type Reason string

const (
	ReasonExpired Reason = "expired"  // no renewal was confirmed in time
	ReasonRevoked Reason = "revoked"  // the service no longer lists this holder
	ReasonSession Reason = "session"  // the connection that held the lock was closed
	ReasonMaxHold Reason = "max_hold" // the limit of MaxHold has passed
	ReasonClosed  Reason = "closed"   // the client was closed
)

// reasons is in the order of enum pawl_lost_reason.
var reasons = []Reason{ReasonExpired, ReasonRevoked, ReasonSession, ReasonMaxHold, ReasonClosed}

// An Error describes a failure. [errors.Is] matches both its Code and its Cause.
type Error struct {
	Code    Code
	Message string // never contains a secret
	Name    string // the lock, or "" if the error concerns none
	Holder  string // for ErrBusy and ErrTimeout, or "" if unknown
	Reason  Reason // for ErrLost
	Cause   error  // the error of the context or client library, or nil
}

func (e *Error) Error() string {
	message := e.Message
	if advisesCommand.MatchString(message) && !strings.Contains(message, "binding's install") {
		message += commandSource
	}
	if e.Name == "" {
		return "pawl: " + message
	}
	return fmt.Sprintf("pawl: lock %q: %s", redact(e.Name), message)
}

var (
	advisesCommand = regexp.MustCompile(`\bpawl (doctor|fence reset|init|run --|token|who)`)
	hasPassword    = regexp.MustCompile(`(?i)[:/]/[^/:]*:[^@]*@|@(tcp\(|unix\(|/)|(^|[^\w-])(ssl)?(password|pwd)\s?=`)
)

const commandSource = " (this module does not contain the pawl command; get it from a release " +
	"archive, or with pip install pawl-lock)"

// redact hides a name that is a misplaced connection string.
func redact(name string) string {
	if hasPassword.MatchString(name) {
		return "***"
	}
	return name
}

// Is reports whether target is the error's code, or [ErrBusy] after a timeout.
func (e *Error) Is(target error) bool {
	return target == e.Code || target == ErrBusy && e.Code == ErrTimeout
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

func newError(code Code, message string) error {
	return &Error{Code: code, Message: message}
}

var errClientClosed = newError(ErrClosed, "the client is closed")

// codeOf returns 0 unless pawl itself has created err.
func codeOf(err error) Code {
	if failure, ok := err.(*Error); ok {
		return failure.Code
	}
	return 0
}

// named returns a copy of pawl's own error with the lock's name, and any other error unchanged.
func named(name string, err error) error {
	failure, ok := err.(*Error)
	if !ok || failure.Name != "" {
		return err
	}
	copied := *failure
	copied.Name = name
	return &copied
}

// contextError describes a context that is done. It matches both ctx.Err and the context's cause.
func contextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	return &Error{Code: ErrCanceled, Message: "stopped waiting: " + cause.Error(),
		Cause: errors.Join(ctx.Err(), cause)}
}

// noReplyError describes a context that ended while the service owed a reply.
func noReplyError(ctx context.Context) error {
	if ctx.Err() != context.DeadlineExceeded {
		return contextError(ctx)
	}
	return &Error{Code: ErrUnreachable, Message: "the service did not reply before the deadline",
		Cause: errors.Join(ctx.Err(), context.Cause(ctx))}
}
