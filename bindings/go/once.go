package pawl

import (
	"context"
	"time"

	"example.com/pawl/internal/engine"
)

// Once acquires the lock name and calls job, unless a job has already succeeded in the current
// period on any host. It reports whether it called job. If job fails or crashes, the period stays
// open, so use the period's ID as an idempotency key. If job succeeds but its period cannot be
// recorded, that is only logged.
//
// The context applies to both the wait and the job, and the result is that of [Client.Do]. Use [Wait]
// to limit only the wait. With Wait(0), Once fails with [ErrBusy] while another host runs the job.
//
// The length must be a whole number of seconds that divides 24 hours. Periods follow the process's
// time zone, which the variable TZ selects, and not [time.Local]. See pawl-run(1) and [PeriodOffset].
//
// Once waits for at most one length, and then fails with [ErrTimeout].
// It fails with [ErrSkipped] if it began more than one length ago, or if a later period is done.
// Redlock fails with [ErrUnsupported].
func (c *Client) Once(
	ctx context.Context, name string, length time.Duration, job Job, options ...Option,
) (ran bool, err error) {
	collected := collectOptions(options)
	if collected.shared || collected.slots > 1 {
		collected.err = newError(ErrInvalid, "Once needs an exclusive lock; remove Shared and Slots")
	}
	if collected.err != nil {
		return false, named(name, collected.err)
	}

	period, err := c.call(func(t *engine.Thread, handle int32) int32 {
		return t.Xgo_once_period(handle, milliseconds(length), collected.periodOffset.Milliseconds(), t.Error)
	})

	// A limited wait retries until it ends, which would hide a wrong URL for a whole period.
	if _, limited := ctx.Deadline(); err == nil && !limited && collected.wait == forever {
		err = c.Connect(ctx)
	}
	if err != nil {
		return false, named(name, err)
	}

	stores := collected.stores
	collected.stores = nil // runOnce seals them if the job is due
	collected.wait, collected.periodOffset = min(collected.wait, length), 0
	lock, err := c.acquire(ctx, name, collected)
	if err != nil {
		return false, err
	}
	err = lock.run(ctx, func(ctx context.Context, lock *Lock) (err error) {
		ran, err = lock.runOnce(ctx, period, stores, job)
		return err
	})
	return ran, err
}

func (l *Lock) runOnce(ctx context.Context, period engine.Result, stores []Store, job Job) (ran bool, err error) {
	id, nowMs, startMs, endMs, lengthMs := period.Text(), period.Number(), period.Number(), period.Number(), period.Number()
	step := func(commits bool) request {
		return func(t *engine.Thread, handle int32, waitMs int64) int32 {
			return t.Xgo_once_step(
				handle, engine.Bool(commits), t.Text(id), nowMs, startMs, endMs, lengthMs, waitMs, t.Error)
		}
	}
	if isDone, err := l.request(ctx, step(false)); err != nil || isDone.Number() != 0 {
		return false, err
	}
	if err := l.seal(ctx, stores); err != nil {
		return false, err
	}

	err = job(ctx, l, Period{ID: id, Start: time.UnixMilli(startMs), End: time.UnixMilli(endMs)})
	if err != nil {
		return true, err
	}

	// The work is done, so record it even if the caller has cancelled.
	if _, err = l.request(context.WithoutCancel(ctx), step(true)); err == nil || codeOf(err) == ErrLost {
		return true, err
	}

	// An error would invite a retry.
	l.warn(err.(*Error).Message + "; the job succeeded, but its period may not be recorded")
	return true, nil
}
