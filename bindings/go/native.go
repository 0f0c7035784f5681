//go:build linux || darwin

package pawl

// #include <pawl.h>
// #include <stdlib.h>
import "C"

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"
	"unsafe"
)

var errorBuffers = sync.Pool{
	New: func() any { return &C.pawl_error{size: C.sizeof_pawl_error} },
}

// call runs a libpawl function and converts its result.
func call(function func(*C.pawl_error) C.int) error {
	buffer := errorBuffers.Get().(*C.pawl_error)
	defer errorBuffers.Put(buffer)
	return resultError(function(buffer), &buffer.message[0], &buffer.holder[0], buffer.reason)
}

func resultError(code C.int, message, holder *C.char, reason C.int) error {
	switch code {
	case C.PAWL_OK:
		return nil
	case C.PAWL_EPENDING:
		return errPending
	}

	failure := &Error{Code: Code(code), Message: C.GoString(message)}
	switch {
	case code == C.PAWL_EBUSY || code == C.PAWL_ETIMEOUT:
		failure.Holder = C.GoString(holder)
	case code == C.PAWL_ELOST && reason < 0:
		return errUnlocked
	case code == C.PAWL_ELOST && int(reason) < len(reasons):
		failure.Reason = reasons[reason]
	}
	return failure
}

// arguments owns the C strings of one call.
type arguments struct {
	allocations []unsafe.Pointer
	hasNUL      bool
}

func (a *arguments) string(text string) *C.char {
	a.hasNUL = a.hasNUL || strings.ContainsRune(text, 0)
	copied := C.CString(text)
	a.allocations = append(a.allocations, unsafe.Pointer(copied))
	return copied
}

func (a *arguments) optionalString(text string) *C.char {
	if text == "" {
		return nil
	}
	return a.string(text)
}

func (a *arguments) strings(texts []string) **C.char {
	if len(texts) == 0 {
		return nil
	}

	size := len(texts) * int(unsafe.Sizeof(uintptr(0)))
	memory := C.CBytes(make([]byte, size))
	a.allocations = append(a.allocations, memory)

	array := unsafe.Slice((**C.char)(memory), len(texts))
	for i, text := range texts {
		array[i] = a.string(text)
	}
	return &array[0]
}

// call runs the function unless C would truncate a string. It then frees the strings.
func (a *arguments) call(function func(*C.pawl_error) C.int) error {
	defer func() {
		for _, allocation := range a.allocations {
			C.free(allocation)
		}
	}()

	if a.hasNUL {
		return newError(ErrInvalid, "a name, label, path, URL or password must not contain a NUL byte")
	}
	return call(function)
}

func cBool(value bool) C.int {
	if value {
		return 1
	}
	return 0
}

// milliseconds rounds away from zero, because libpawl treats 0 as unset.
func milliseconds(duration time.Duration) C.int64_t {
	whole := C.int64_t(duration.Milliseconds())
	switch rest := duration % time.Millisecond; {
	case rest > 0:
		return whole + 1
	case rest < 0:
		return whole - 1
	}
	return whole
}

// timeLeft returns the milliseconds until the deadline of ctx, or fallback if it has none.
func timeLeft(ctx context.Context, fallback C.int64_t) C.int64_t {
	if deadline, ok := ctx.Deadline(); ok {
		return max(milliseconds(time.Until(deadline)), 1)
	}
	return fallback
}

// noteDeadline makes a libpawl error match context.DeadlineExceeded if the deadline has passed.
func noteDeadline(ctx context.Context, err error) error {
	deadline, ok := ctx.Deadline()
	if !ok || time.Now().Before(deadline) {
		return err
	}

	var failure *Error
	if !errors.As(err, &failure) || failure.Cause != nil {
		return err
	}
	copied := *failure
	copied.Cause = context.DeadlineExceeded
	return &copied
}

// refuseBubble fails inside testing/synctest, the only place where time.Now has no monotonic reading.
// libpawl's threads and clock are outside of any bubble, so a wait there would hang or crash.
func refuseBubble() error {
	if now := time.Now(); now != now.Round(0) {
		return nil
	}
	return newError(ErrUnsupported, "locks do not work inside testing/synctest, because they follow the "+
		`real clock; test outside of it, with the URL "mem:" and package pawltest`)
}

// A threadLimit bounds the number of calls that block in C, where each occupies a thread.
type threadLimit chan struct{}

// run returns when the function has finished or ctx is done. After an error the function may
// still be running, so the caller must not read the variables that it writes.
func (limit threadLimit) run(ctx context.Context, function func() error) error {
	if limit == nil {
		return newError(ErrInvalid, "use Open to create a client")
	}
	if ctx.Err() != nil {
		return contextError(ctx)
	}

	select {
	case limit <- struct{}{}:
	case <-ctx.Done():
		return noReplyError(ctx)
	}

	result := make(chan error, 1)
	go func() {
		result <- function()
		<-limit
	}()

	select {
	case err := <-result:
		return noteDeadline(ctx, err)
	case <-ctx.Done():
		return noReplyError(ctx)
	}
}
