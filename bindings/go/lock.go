package pawl

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/pawl/internal/engine"
)

// A Lock is the result of [Client.Lock]. It is held until it is unlocked or lost. The garbage
// collector frees it only after that.
type Lock struct {
	client   *Client
	id       int32
	handle   int32 // 0 after Unlock; protected by the engine's turn
	deadline *engine.Deadline
	results  chan error // receives the result of the acquisition, and then that of the release

	releasing bool // protected by the client's locksMutex

	granted atomic.Bool
	grants  []Grant
	slot    int

	lossOnce   sync.Once
	lossErr    error
	unlockOnce sync.Once
	unlockErr  error

	mutex    sync.Mutex
	endErr   error                                 // nil while the lock is held
	contexts map[context.Context]func(cause error) // cancels each result of Context
	done     chan struct{}                         // created on demand
	timer    *time.Timer                           // runs while done or contexts need it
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
		l.startTimer()
	}
	return l.done
}

// startTimer makes the lock end at its deadline, even if the engine is too busy to send an event.
// Go's timers stop during a suspend, so this one reads the clock at least once per second.
func (l *Lock) startTimer() {
	if l.timer != nil || l.endErr != nil {
		return
	}

	l.timer = time.AfterFunc(min(l.Remaining(), time.Second), func() {
		if l.Err() == nil {
			l.mutex.Lock()
			defer l.mutex.Unlock()
			l.timer = nil
			l.startTimer()
		}
	})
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
	l.mutex.Unlock()
	if err != nil {
		return err
	}

	err = errUnlocked
	if l.deadline != nil {
		remaining, loss := l.deadline.Remaining()
		if remaining > 0 {
			return nil
		}
		if loss.Cause != "" {
			err = &Error{Code: ErrLost, Message: "the lock was lost: " + loss.Cause, Reason: reasons[loss.Reason]}
		}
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
		if l.timer != nil {
			l.timer.Stop()
			l.timer = nil // It refers to the lock, and a cycle would prevent the finalizer.
		}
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
	l.startTimer()
	return ctx
}

// Remaining returns the time until the lock expires unless it is renewed. The result is 0 if the
// lock is not held, and the maximum duration if it has no deadline.
func (l *Lock) Remaining() time.Duration {
	if l.deadline == nil {
		return 0
	}
	remaining, _ := l.deadline.Remaining()
	return remaining
}

// Verify checks with the service that the lock is still held, and fails with [ErrLost] if it is
// not. It does not replace a fence, because the lock can be lost right after the reply.
func (l *Lock) Verify(ctx context.Context) error {
	_, err := l.request(ctx, func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xpawl_verify(handle, waitMs, t.Error)
	})
	return err
}

// Extend makes a [FixedLease] end after ttl, unless it already ends later. The token is unchanged.
// It fails with [ErrLost] if the lease has expired.
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error {
	_, err := l.request(ctx, func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xpawl_extend(handle, milliseconds(ttl), waitMs, t.Error)
	})
	return err
}

// UnlockAfter is like [Lock.Unlock] for a [FixedLease], but keeps others from acquiring the lock for
// delay. After [ErrInvalid], the lock has been released without a delay. That is also logged.
func (l *Lock) UnlockAfter(delay time.Duration) error {
	_, err := l.request(context.Background(), func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xpawl_release_after(handle, milliseconds(delay), waitMs, t.Error)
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
	result, err := l.request(context.Background(), func(t *engine.Thread, handle int32, _ int64) int32 {
		return t.Xgo_detach(handle, milliseconds(ttl), t.Error)
	})
	if l.Err() != nil {
		l.Unlock()
	}
	if err != nil {
		return "", err
	}
	return result.Text(), nil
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

	_, err := call(func(t *engine.Thread) int32 { return t.Xgo_release(l.handle, budgetMs, t.Error) })
	for err == errPending {
		select {
		case err = <-l.results:
		case <-l.client.stopped:
			_, err = call(func(t *engine.Thread) int32 { return t.Xpawl_wait(l.handle, noLimit, t.Error) })
		}
	}
	return err
}

func (l *Lock) free() {
	l.client.unregister(l)
	engine.Call(func(t *engine.Thread) {
		handle := l.handle
		l.handle = 0
		t.Xpawl_lock_unref(handle)
		t.Unregister(l.id)
	})
}

// request runs a function that blocks. See threadLimit.run.
func (l *Lock) request(ctx context.Context, send request) (engine.Result, error) {
	if l.client == nil {
		return engine.Result{}, l.Err()
	}

	result, err := l.client.threads.run(ctx, func() (engine.Result, error) {
		isFreed := false
		result, err := call(func(t *engine.Thread) int32 {
			if isFreed = l.handle == 0; isFreed {
				return 0
			}

			handle := t.Xpawl_lock_ref(l.handle)
			defer t.Xpawl_lock_unref(handle)
			return send(t, handle, timeLeft(ctx, 0))
		})
		if isFreed {
			return result, l.Err()
		}
		return result, l.notice(err)
	})
	return result, named(l.Name(), err)
}
