package pawl

import (
	"context"
	"errors"
	"math"
	"time"

	"example.com/pawl/internal/engine"
)

// noLimit is PAWL_FOREVER.
const noLimit = math.MaxInt64

// call runs a function of libpawl or of internal/glue, which returns a code and fills t.Error.
func call(function func(t *engine.Thread) int32) (result engine.Result, err error) {
	ok := engine.Call(func(t *engine.Thread) {
		code := Code(function(t))
		result = t.Take()
		if code == errPending {
			err = errPending
		} else if code != 0 {
			t.Xgo_describe(t.Error)
			details := t.Take()
			err = takeError(code, &details)
		}
	})
	if !ok {
		err = newError(ErrInvalid, "a name, label, path, script, URL or password must not contain a NUL byte")
	}
	return result, err
}

// takeError reads what the function yield_failure of internal/glue has yielded.
func takeError(code Code, details *engine.Result) error {
	message, holder, reason := details.Text(), details.Text(), details.Number()
	if code == 0 {
		return nil
	}

	failure := &Error{Code: code, Message: message}
	switch {
	case code == ErrBusy || code == ErrTimeout:
		failure.Holder = holder
	case code == ErrLost && reason < 0:
		return errUnlocked
	case code == ErrLost:
		failure.Reason = reasons[reason]
	}
	return failure
}

// milliseconds rounds away from zero, because libpawl treats 0 as unset.
func milliseconds(duration time.Duration) int64 {
	whole := duration.Milliseconds()
	switch rest := duration % time.Millisecond; {
	case rest > 0:
		return whole + 1
	case rest < 0:
		return whole - 1
	}
	return whole
}

// timeLeft returns the milliseconds until the deadline of ctx, or fallback if it has none.
func timeLeft(ctx context.Context, fallback int64) int64 {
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
// The engine's threads and clock are outside of any bubble, so a wait there would hang or crash.
func refuseBubble() error {
	if now := time.Now(); now != now.Round(0) {
		return nil
	}
	return newError(ErrUnsupported, "locks and the fences of directories do not work inside "+
		`testing/synctest, because they follow the real clock; `+
		`test outside of it, with the URL "mem:" and package pawltest`)
}

// A threadLimit bounds the number of calls that block in the engine, where each occupies a stack.
type threadLimit chan struct{}

// run returns when the function has finished or ctx is done. After an error the function may
// still be running.
func (limit threadLimit) run(
	ctx context.Context, function func() (engine.Result, error),
) (none engine.Result, _ error) {
	if limit == nil {
		return none, newError(ErrInvalid, "use Open to create a client")
	}
	if ctx.Err() != nil {
		return none, contextError(ctx)
	}

	select {
	case limit <- struct{}{}:
	case <-ctx.Done():
		return none, noReplyError(ctx)
	}

	var result engine.Result
	finished := make(chan error, 1)
	go func() {
		var err error
		result, err = function()
		finished <- err
		<-limit
	}()

	select {
	case err := <-finished:
		return result, noteDeadline(ctx, err)
	case <-ctx.Done():
		return none, noReplyError(ctx)
	}
}
