package pawl

import (
	"context"
	"errors"
	"fmt"
)

// Lock acquires the lock name (1 to 512 bytes of UTF-8), and waits until it is free or ctx is done.
// The context limits only the wait and the [Seal]. The caller must call [Lock.Unlock], so prefer
// [Client.Do]. Locks are not reentrant. A wait for a lock of the same client logs a warning after 10 s.
//
// If ctx ends the wait, the error matches ctx.Err(). If a deadline or [Wait] limits the wait, a
// failed connection is retried until then. Otherwise it can end the call with [ErrUnreachable].
//
// [ErrBusy] means that the lock was held, and [ErrUnreachable] that the service did not reply. It
// has 5 s for its first reply, however short Wait is, but at most 250 ms after the deadline of ctx.
// Cancelling ctx ends the call at once.
//
// With the URL "file:", a name that starts with "/", "./" or "../" locks that file, and another
// one that looks like a lock file is refused. Use "file:DIR" for untrusted names.
func (c *Client) Lock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return c.acquire(ctx, name, collectOptions(options))
}

// TryLock is like [Client.Lock] with Wait(0), so it fails with [ErrBusy] if the lock is held.
func (c *Client) TryLock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	collected := collectOptions(options)
	if collected.wait != forever {
		collected.err = newError(ErrInvalid, "TryLock does not wait; remove Wait, or call Lock")
	}
	collected.wait = 0
	return c.acquire(ctx, name, collected)
}

// Work is a function that runs under a lock. Its context comes from [Lock.Context], so a loss
// cancels it.
type Work func(ctx context.Context, lock *Lock) error

// Do acquires the lock name like [Client.Lock], calls work, and releases the lock, even after a
// panic. The context applies to both the wait and the work. Use [Wait] to limit only the wait.
//
// Do returns the error of work. If the lock was lost, the result also matches [ErrLost], even if
// work has committed. Any other error that work did not return means that work has not run.
func (c *Client) Do(ctx context.Context, name string, work Work, options ...Option) error {
	lock, err := c.Lock(ctx, name, options...)
	if err != nil {
		return err
	}
	return lock.run(ctx, work)
}

func (l *Lock) run(ctx context.Context, work Work) (err error) {
	defer func() {
		switch loss := l.Unlock(); {
		case loss == nil || errors.Is(err, loss):
		case err == nil:
			err = loss
		default:
			err = errors.Join(err, loss)
		}
	}()
	return work(l.Context(ctx), l)
}

// String returns the name and the token.
func (l *Lock) String() string {
	grant := grantsOf(l)[0]
	return fmt.Sprintf("lock %q with token %d", grant.Name, grant.Token)
}
