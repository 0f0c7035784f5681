package pawl

import (
	"context"
	"errors"
	"log/slog"
	"math/rand"
	"time"
)

const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second

	// The next token ends a tie. It does not help if the fence is far ahead.
	maxStaleSeals = 3
)

// Lead calls work whenever this process holds the lock name. After a loss, it cancels the context
// of work, waits for it to return, and campaigns again. After a loss, an outage or a timeout, it
// logs the cause and first waits for 100 ms to 5 s. Use [Label] to tell followers who leads.
//
// If work returns while it still leads, Lead releases the lock and returns its result. Lead also
// ends when ctx is done, when the client closes, and after an error that a retry cannot fix, such
// as [ErrDenied].
//
// With [Seal], each term seals first. After a driver's error or a stale token, Lead campaigns again.
// It ends with [ErrStaleToken] if three seals in a row are stale although the lock is held.
// It refuses a single SQL connection, which would never recover.
func (c *Client) Lead(ctx context.Context, name string, work Work, options ...Option) error {
	collected := collectOptions(options)
	if collected.shared || collected.slots > 1 {
		collected.err = newError(ErrInvalid, "a leader needs an exclusive lock; remove Shared and Slots")
	}
	for _, store := range collected.stores {
		if db, _ := store.(DB); db.isConnection {
			collected.err = newError(ErrInvalid, "a leader outlives a single connection; pass a pool to Seal")
		}
	}

	staleSeals := 0
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		lock, err := c.acquire(ctx, name, collected)
		if err == nil {
			staleSeals = 0
			elected := time.Now()
			err = lock.run(ctx, work)
			switch loss, _ := lock.Unlock().(*Error); {
			case loss == nil || loss.Code != ErrLost:
				return err
			case loss.Reason == ReasonClosed:
				return errors.Join(err, errClientClosed)
			}
			if time.Since(elected) > maxBackoff {
				backoff = minBackoff
			}
		} else if isPermanent(err) {
			return err
		} else if errors.Is(err, ErrStaleToken) && !errors.Is(err, ErrLost) {
			staleSeals++
			if staleSeals == maxStaleSeals {
				return err
			}
		}

		if ctx.Err() != nil {
			return errors.Join(err, contextError(ctx))
		}
		c.log(slog.LevelWarn, "pawl: not leading; will campaign again", name, "error", err)
		jitter := time.Duration(rand.Int63n(int64(backoff / 2)))
		if err := c.sleep(ctx, max(backoff-jitter, minBackoff)); err != nil {
			return named(name, err)
		}
	}
}

// Leader returns the holder of the lock name, or nil if there is none. See [Client.Inspect].
func (c *Client) Leader(ctx context.Context, name string) (*Entry, error) {
	if name == "" {
		return nil, newError(ErrInvalid, "a lock name must not be empty")
	}

	entries, err := c.Inspect(ctx, name)
	for i := range entries {
		if entries[i].Held {
			return &entries[i], nil
		}
	}
	return nil, err
}

// WatchLeader calls changed with the result of [Client.Leader], and again whenever that changes. It
// polls at the interval, where 0 selects 1 s, so it can miss a shorter term. It logs an outage and
// continues. It returns when ctx is done, when the client closes, or after an error that a retry
// cannot fix.
func (c *Client) WatchLeader(
	ctx context.Context, name string, interval time.Duration, changed func(leader *Entry),
) error {
	if interval < 0 {
		return named(name, newError(ErrInvalid, "the interval must not be negative"))
	} else if interval == 0 {
		interval = time.Second
	}

	known, failing := Entry{Token: -1}, false
	for {
		// A distant deadline of ctx must not hide an outage.
		poll, cancel := context.WithTimeout(ctx, maxBackoff)
		leader, err := c.Leader(poll, name)
		cancel()

		switch {
		case isPermanent(err) && codeOf(err) != ErrCanceled:
			return err
		case err == nil && leader.identity() != known:
			known = leader.identity()
			changed(leader)
		case err != nil && !failing && ctx.Err() == nil:
			c.log(slog.LevelWarn, "pawl: cannot read the leader; will retry", name, "error", err)
		}
		failing = err != nil

		if err := c.sleep(ctx, interval); err != nil {
			return named(name, err)
		}
	}
}

// identity keeps the fields that are constant during a term.
func (e *Entry) identity() Entry {
	if e == nil {
		return Entry{}
	}
	return Entry{Held: true, Token: e.Token, Label: e.Label, Host: e.Host, PID: e.PID}
}

func isPermanent(err error) bool {
	var failure *Error
	if !errors.As(err, &failure) {
		return false
	}

	switch failure.Code {
	case ErrInvalid, ErrUnsupported, ErrDenied, ErrUnsafe, ErrClosed, ErrCanceled, ErrTicket,
		ErrWrongLock, ErrBadToken, ErrNoToken:
		return true
	}
	return false
}

func (c *Client) sleep(ctx context.Context, duration time.Duration) error {
	timer := time.NewTimer(duration)
	defer timer.Stop()

	select {
	case <-timer.C:
		return nil
	case <-c.stopped:
		return errClientClosed
	case <-ctx.Done():
		return contextError(ctx)
	}
}
