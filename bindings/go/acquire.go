package pawl

import (
	"context"
	"math"
	"time"

	"example.com/pawl/internal/engine"
)

// A few callers block in the engine for a short time, and do their own I/O. Requests that the background
// thread sends together are also answered together, so each of them waits for the others.
const (
	maxInlineCallers = 16
	inlineBudgetMs   = 5
)

// After the deadline of a context, libpawl has this long to say whether the lock was held or why the
// service failed. By itself, it would wait 5 s for a first reply.
const deadlineGrace = 250 * time.Millisecond

// beginOperation returns how long the caller may block in the engine. Further callers wait for
// events instead, so that they need no stacks.
func (c *Client) beginOperation() (budgetMs int64) {
	if c.operations.Add(1) <= maxInlineCallers {
		return inlineBudgetMs
	}
	return 0
}

func (c *Client) endOperation() {
	c.operations.Add(-1)
}

func (c *Client) acquire(ctx context.Context, name string, options lockOptions) (_ *Lock, err error) {
	defer func() { err = named(name, err) }()
	if options.err != nil {
		return nil, options.err
	}
	if options.periodOffset != 0 {
		return nil, newError(ErrInvalid, "PeriodOffset applies only to Once")
	}
	if ctx.Err() != nil {
		return nil, contextError(ctx)
	}
	if err := refuseBubble(); err != nil {
		return nil, err
	}
	options.also = distinct(name, options.also)
	budgetMs := c.beginOperation()
	defer c.endOperation()

	lock := &Lock{client: c, results: make(chan error, 1), deadline: new(engine.Deadline)}
	err = lock.start(ctx, name, &options, budgetMs)
	if err == errPending {
		err = lock.awaitGrant(ctx)
	}
	if err != nil {
		lock.free() // also leaves the queue, or releases a grant that raced with cancellation
		return nil, noteDeadline(ctx, err)
	}

	lock.readGrants(options.shared)
	c.report(Event{Type: EventGranted, Name: lock.Name(), Token: lock.Token()})
	lock.granted.Store(true)
	lock.Err() // reports a loss whose event came too early
	if err := lock.seal(ctx, options.stores); err != nil {
		return nil, err
	}
	return lock, nil
}

// distinct returns the names without repetitions, and without first.
func distinct(first string, names []string) (result []string) {
	if len(names) == 0 {
		return nil
	}

	seen := map[string]bool{first: true}
	for _, name := range names {
		if !seen[name] {
			seen[name] = true
			result = append(result, name)
		}
	}
	return result
}

func (l *Lock) start(ctx context.Context, name string, o *lockOptions, budgetMs int64) error {
	waitMs := timeLeft(ctx, noLimit)
	if o.wait != forever {
		waitMs = min(waitMs, milliseconds(o.wait))
	}

	_, err := l.client.call(func(t *engine.Thread, client int32) int32 {
		var ticket int32
		if o.ticket != nil {
			ticket = t.Text(*o.ticket)
		}
		l.id = t.Register(l.deadline)
		l.client.register(l)

		code := t.Xgo_acquire(client, t.Text(name), t.OptionalText(o.label), ticket,
			t.Texts(o.also), int32(len(o.also)), waitMs, milliseconds(o.ttl), milliseconds(o.maxHold),
			int32(max(-1, min(o.slots, math.MaxInt32))), engine.Bool(o.shared), engine.Bool(o.fixed),
			l.id, budgetMs, t.Error)
		l.handle = int32(t.Take().Numbers[0])
		return code
	})
	return err
}

func (l *Lock) awaitGrant(ctx context.Context) error {
	var overdue <-chan time.Time
	done := ctx.Done()
	for {
		select {
		case err := <-l.results:
			return err
		case <-l.client.stopped:
			return errClientClosed
		case <-done:
			if ctx.Err() != context.DeadlineExceeded {
				return contextError(ctx)
			}
			done, overdue = nil, time.After(deadlineGrace)
		case <-overdue:
			return noReplyError(ctx)
		}
	}
}

// readGrants copies the values that remain available after Unlock.
func (l *Lock) readGrants(shared bool) {
	result, _ := call(func(t *engine.Thread) int32 {
		t.Xgo_grants(l.handle)
		return 0
	})

	l.slot = int(result.Number())
	for _, name := range result.Texts {
		l.grants = append(l.grants, Grant{Name: name, Token: result.Number(), Backend: l.client.backend, shared: shared})
	}
}
