//go:build linux || darwin

package pawl

// #include <pawl.h>
import "C"

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Lock is the result of [Client.Lock]. It is held until it is unlocked or lost. The garbage
// collector never releases it.
type Lock struct {
	client  *Client
	id      uintptr
	results chan error // receives the result of the acquisition, and then that of the release

	granted atomic.Bool
	grants  []Grant
	slot    int

	lifetime context.Context
	end      context.CancelCauseFunc

	unlockOnce sync.Once
	unlockErr  error

	handleMutex sync.Mutex
	handle      *C.pawl_lock // nil after Unlock
}

var errUnlocked = newError(ErrReleased, "the lock has been released")

func (l *Lock) grant() Grant { return l.grants[0] }

// Name returns the name of the lock. For a semaphore it is the name of the slot.
func (l *Lock) Name() string { return l.grant().Name }

// Token returns the fencing token, which is higher than all earlier tokens for the name.
func (l *Lock) Token() int64 { return l.grant().Token }

// Grants returns the first name and those given to [Also], in that order, with their tokens.
func (l *Lock) Grants() []Grant { return slices.Clone(l.grants) }

// Slot returns the slot of a semaphore, starting at 1, or 0 for a plain lock.
func (l *Lock) Slot() int { return l.slot }

// Done returns a channel that is closed when the lock is lost or unlocked.
func (l *Lock) Done() <-chan struct{} { return l.lifetime.Done() }

// Err returns nil while the lock is held, and then an error that matches [ErrLost] or
// [ErrReleased]. It checks the clock, so it is accurate right after a pause. It does no I/O.
// A loss that the release itself discovers is reported only by [Lock.Unlock].
func (l *Lock) Err() error {
	if l.Remaining() == 0 {
		l.end(newError(ErrLost, "the lock "+l.Name()+" was lost"))
	}
	return context.Cause(l.lifetime)
}

// Context returns a copy of parent that is also cancelled just after [Lock.Done] is closed.
// [context.Cause] then returns the same error as [Lock.Err].
func (l *Lock) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	if err := l.Err(); err != nil {
		cancel(err)
		return ctx
	}

	stop := context.AfterFunc(l.lifetime, func() { cancel(context.Cause(l.lifetime)) })
	context.AfterFunc(ctx, func() { stop() })
	return ctx
}

// Remaining returns the time until the lock expires unless it is renewed. The result is 0 if the
// lock is not held, and the maximum duration if it has no deadline.
func (l *Lock) Remaining() time.Duration {
	l.handleMutex.Lock()
	defer l.handleMutex.Unlock()
	if l.handle == nil {
		return 0
	}

	remainingMs := C.pawl_remaining_ms(l.handle)
	if remainingMs == C.PAWL_FOREVER {
		return math.MaxInt64
	}
	return time.Duration(remainingMs) * time.Millisecond
}

// Verify checks with the service that the lock is still held, and fails with [ErrLost] if it is
// not. It does not replace a guard, because the lock can be lost right after the reply.
func (l *Lock) Verify(ctx context.Context) error {
	return l.request(ctx, func(handle *C.pawl_lock, waitMs C.int64_t, e *C.pawl_error) C.int {
		return C.pawl_verify(handle, waitMs, e)
	})
}

// Extend makes a [FixedLease] end after ttl, unless it already ends later. The token is unchanged.
// It fails with [ErrLost] if the lease has expired.
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error {
	return l.request(ctx, func(handle *C.pawl_lock, waitMs C.int64_t, e *C.pawl_error) C.int {
		return C.pawl_extend(handle, milliseconds(ttl), waitMs, e)
	})
}

// Unlock releases the lock and waits up to 5 s for confirmation. A repeated call returns the first
// result. It fails with [ErrLost] if the lock had been lost. After [ErrUnreachable], the lock
// expires within its TTL.
func (l *Lock) Unlock() error {
	if l == nil || l.client == nil {
		return newError(ErrInvalid, "cannot release a lock that was never acquired")
	}

	l.unlockOnce.Do(func() {
		l.Err() // records a loss whose event has not arrived yet
		l.end(errUnlocked)
		l.unlockErr = l.release()
		l.free()
	})
	return l.unlockErr
}

func (l *Lock) release() error {
	budgetMs := l.client.beginOperation()
	defer l.client.endOperation()

	err := call(func(e *C.pawl_error) C.int {
		if budgetMs == 0 && l.startRelease() {
			return C.PAWL_EPENDING
		}
		return C.pawl_release_begin(l.handle, budgetMs, e)
	})

	for err == errPending {
		select {
		case err = <-l.results:
		case <-l.client.stopped:
			err = call(func(e *C.pawl_error) C.int { return C.pawl_wait(l.handle, C.PAWL_FOREVER, e) })
		}
	}
	return err
}

// startRelease returns false if the client is closing.
func (l *Lock) startRelease() bool {
	l.client.entry.Lock()
	defer l.client.entry.Unlock()
	return C.pawl_release_async(l.handle, nil) == C.PAWL_OK
}

func (l *Lock) free() {
	l.client.unregister(l)

	l.handleMutex.Lock()
	handle := l.handle
	l.handle = nil
	l.handleMutex.Unlock()

	l.client.entry.Lock()
	defer l.client.entry.Unlock()
	C.pawl_lock_unref(handle)
}

// ref returns a new reference to the handle, or nil after Unlock.
func (l *Lock) ref() *C.pawl_lock {
	l.handleMutex.Lock()
	defer l.handleMutex.Unlock()

	if l.handle == nil {
		return nil
	}
	return C.pawl_lock_ref(l.handle)
}

// request runs a function that blocks in C. See threadLimit.run.
func (l *Lock) request(
	ctx context.Context, send func(*C.pawl_lock, C.int64_t, *C.pawl_error) C.int,
) error {
	return l.client.threads.run(ctx, func() error {
		handle := l.ref()
		if handle == nil {
			return l.Err()
		}
		defer C.pawl_lock_unref(handle)

		err := call(func(e *C.pawl_error) C.int { return send(handle, timeLeft(ctx, 0), e) })
		if errors.Is(err, ErrLost) {
			l.end(err) // the event may not have arrived yet
		}
		return err
	})
}
