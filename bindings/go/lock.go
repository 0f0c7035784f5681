//go:build linux || darwin

package pawl

// #include <pawl_binding.h>
import "C"

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Lock is the result of [Client.Lock]. It is held until it is unlocked or lost. The garbage
// collector frees it only after that.
type Lock struct {
	client  *Client
	id      uintptr
	results chan error // receives the result of the acquisition, and then that of the release

	releasing bool // protected by the client's locksMutex

	granted atomic.Bool
	grants  []Grant
	slot    int

	lossOnce   sync.Once
	lossErr    error
	unlockOnce sync.Once
	unlockErr  error

	mutex    sync.Mutex
	handle   *C.pawl_lock                          // nil after Unlock
	endErr   error                                 // nil while the lock is held
	contexts map[context.Context]func(cause error) // cancels each result of Context
	done     chan struct{}                         // created on demand
}

var errUnlocked = newError(ErrReleased, "the lock has been released")

func (l *Lock) grant() Grant {
	if len(l.grants) == 0 {
		return Grant{}
	}
	return l.grants[0]
}

// Name returns the name of the lock. For a semaphore it is the name of the slot.
func (l *Lock) Name() string { return l.grant().Name }

// Token returns the fencing token, which is higher than all earlier tokens for the name.
func (l *Lock) Token() int64 { return l.grant().Token }

// Grants returns the first name and those given to [Also], in that order and without
// repetitions, with their tokens.
func (l *Lock) Grants() []Grant { return slices.Clone(l.grants) }

// Slot returns the slot of a semaphore, starting at 1, or 0 for a plain lock.
func (l *Lock) Slot() int { return l.slot }

// Done returns a channel that is closed when the lock is lost or unlocked.
func (l *Lock) Done() <-chan struct{} {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if l.done == nil {
		l.done = make(chan struct{})
		if l.endErr != nil {
			close(l.done)
		}
	}
	return l.done
}

// Err returns nil while the lock is held, and then an error that matches [ErrLost] or
// [ErrReleased]. It checks the clock, so it is accurate right after a pause. It does no I/O.
// A loss that the release itself discovers is reported only by [Lock.Unlock].
func (l *Lock) Err() error {
	err := l.check()
	if codeOf(err) == ErrLost {
		l.notice(err)
	}
	return err
}

// check is like Err, but does not report a loss.
func (l *Lock) check() error {
	l.mutex.Lock()
	err := l.endErr
	if err == nil && l.handle == nil {
		err = errUnlocked // a zero Lock
	} else if err == nil && C.pawl_check(l.handle) != C.PAWL_OK {
		err = call(func(e *C.pawl_error) C.int { return C.pawl_explain(l.handle, e) })
	}
	l.mutex.Unlock()

	if err == nil {
		return nil
	}
	return l.end(named(l.Name(), err))
}

// notice adds the name to an error of this lock. The first loss ends the lock and is reported. Later
// ones wait for that, and become the same error.
func (l *Lock) notice(err error) error {
	err = named(l.Name(), err)
	if codeOf(err) != ErrLost {
		return err
	}

	l.lossOnce.Do(func() {
		loss := err.(*Error)
		l.lossErr = loss
		l.end(loss)
		l.client.report(Event{EventLost, l.Name(), l.Token(), loss.Reason, loss.Message})
		l.client.forget(l)
	})
	return l.lossErr
}

// end cancels the lock's contexts, and returns the first cause that it was given.
func (l *Lock) end(cause error) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if l.endErr == nil {
		l.endErr = cause
		if l.done != nil {
			close(l.done)
		}
		for _, cancel := range l.contexts {
			cancel(cause)
		}
		l.contexts = nil
	}
	return l.endErr
}

// Context returns a copy of parent that is also cancelled when [Lock.Done] is closed.
// [context.Cause] then returns the same error as [Lock.Err].
func (l *Lock) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	l.Err() // records a loss whose event has not arrived yet

	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.endErr != nil {
		cancel(l.endErr)
		return ctx
	}

	// A lock that is held for long must not collect the contexts of finished requests.
	stop := context.AfterFunc(ctx, func() {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		delete(l.contexts, ctx)
	})
	if l.contexts == nil {
		l.contexts = map[context.Context]func(error){}
	}
	l.contexts[ctx] = func(cause error) {
		stop()
		cancel(cause)
	}
	return ctx
}

// Remaining returns the time until the lock expires unless it is renewed. The result is 0 if the
// lock is not held, and the maximum duration if it has no deadline.
func (l *Lock) Remaining() time.Duration {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.handle == nil {
		return 0
	}

	remainingMs := C.pawl_remaining_ms(l.handle)
	if remainingMs == C.PAWL_FOREVER {
		return forever
	}
	return time.Duration(remainingMs) * time.Millisecond
}

// Verify checks with the service that the lock is still held, and fails with [ErrLost] if it is
// not. It does not replace a fence, because the lock can be lost right after the reply.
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

// UnlockAfter is like [Lock.Unlock] for a [FixedLease], but keeps others from acquiring the lock for
// delay. After [ErrInvalid], the lock has been released without a delay. That is also logged.
func (l *Lock) UnlockAfter(delay time.Duration) error {
	err := l.request(context.Background(), func(handle *C.pawl_lock, waitMs C.int64_t, e *C.pawl_error) C.int {
		return C.pawl_release_after(handle, milliseconds(delay), waitMs, e)
	})
	if codeOf(err) != ErrInvalid || l.client == nil {
		return l.Unlock()
	}

	l.warn(err.(*Error).Message) // a scheduler such as gocron discards the result
	l.Unlock()
	return err
}

// Detach ends this hold, keeps the lock reserved for ttl, and returns a ticket for one caller in any
// process; see [Ticket]. Like [Lock.Unlock], it takes no context and cancels the lock's contexts.
//
// It fails with [ErrUnsupported] on files, Redlock and PostgreSQL without lease=on. It also does
// for a shared lock, a set or a
// slot. The lock is then still held, as it is after [ErrInvalid]. After other errors it is released.
func (l *Lock) Detach(ttl time.Duration) (string, error) {
	var ticket [C.PAWL_TICKET_SIZE]C.char
	err := l.request(context.Background(), func(handle *C.pawl_lock, waitMs C.int64_t, e *C.pawl_error) C.int {
		return C.pawl_detach(handle, milliseconds(ttl), waitMs, &ticket[0], e)
	})
	if l.Err() != nil {
		l.Unlock()
	}
	return C.GoString(&ticket[0]), err
}

// Unlock releases the lock and waits up to 5 s for confirmation. It takes no context, because a
// cancelled holder must release its lock too. A repeated call returns the first result. It fails with
// [ErrLost] if the lock had been lost. A release that the service does not confirm is only logged,
// and the lock then expires within its TTL.
func (l *Lock) Unlock() error {
	if l == nil || l.client == nil {
		return newError(ErrInvalid, "cannot release a lock that was never acquired")
	}

	l.unlockOnce.Do(func() {
		l.Err() // records a loss whose event has not arrived yet
		l.end(errUnlocked)
		err := l.notice(l.release())
		l.free()

		switch {
		case err == nil:
			l.client.report(Event{Type: EventReleased, Name: l.Name(), Token: l.Token()})
		case codeOf(err) == ErrLost:
			l.unlockErr = err
		default:
			l.warn(err.(*Error).Message)
		}
	})
	return l.unlockErr
}

func (l *Lock) warn(message string) {
	l.client.report(Event{Type: EventWarning, Name: l.Name(), Token: l.Token(), Message: message})
}

func (l *Lock) release() error {
	l.client.expectRelease(l)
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

	l.mutex.Lock()
	handle := l.handle
	l.handle = nil
	l.mutex.Unlock()

	l.client.entry.Lock()
	defer l.client.entry.Unlock()
	C.pawl_lock_unref(handle)
}

// ref returns a new reference to the handle, or nil after Unlock.
func (l *Lock) ref() *C.pawl_lock {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if l.handle == nil {
		return nil
	}
	return C.pawl_lock_ref(l.handle)
}

// request runs a function that blocks in C. See threadLimit.run.
func (l *Lock) request(
	ctx context.Context, send func(*C.pawl_lock, C.int64_t, *C.pawl_error) C.int,
) error {
	if l.client == nil {
		return l.Err()
	}

	return named(l.Name(), l.client.threads.run(ctx, func() error {
		handle := l.ref()
		if handle == nil {
			return l.Err()
		}
		defer C.pawl_lock_unref(handle)

		return l.notice(call(func(e *C.pawl_error) C.int { return send(handle, timeLeft(ctx, 0), e) }))
	}))
}
