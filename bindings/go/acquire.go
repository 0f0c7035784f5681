//go:build linux || darwin

package pawl

/*
#include <pawl_binding.h>

static int start_acquire(pawl_client *client, const char *name, pawl_acquire_options options,
                         uintptr_t id, int64_t budget_ms, pawl_lock **lock, pawl_error *error) {
    if (budget_ms > 0)
        return pawl_acquire_begin(client, name, &options, (void *)id, budget_ms, lock, error);

    int code = pawl_acquire_async(client, name, &options, (void *)id, lock, error);
    return code == PAWL_OK ? PAWL_EPENDING : code;
}
*/
import "C"

import (
	"context"
	"time"
)

// A few callers block in C for a short time, and do their own I/O. Requests that the background
// thread sends together are also answered together, so each of them waits for the others.
const (
	maxInlineCallers = 16
	inlineBudgetMs   = 5
)

// After the deadline of a context, libpawl has this long to say whether the lock was held or why the
// service failed. By itself, it would wait 5 s for a first reply.
const deadlineGrace = 250 * time.Millisecond

// beginOperation returns how long the caller may block in C. Further callers wait for events
// instead, so that they need no threads.
func (c *Client) beginOperation() (budgetMs C.int64_t) {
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

	lock := &Lock{client: c, results: make(chan error, 1)}
	err = c.use(func(client *C.pawl_client) error {
		var args arguments
		cName := args.string(name)
		cOptions := options.native(ctx, &args)

		c.register(lock)
		id := C.uintptr_t(lock.id)
		return args.call(func(e *C.pawl_error) C.int {
			if budgetMs == 0 {
				c.entry.Lock()
				defer c.entry.Unlock()
			}
			return C.start_acquire(client, cName, cOptions, id, budgetMs, &lock.handle, e)
		})
	})
	if err == errPending {
		err = lock.awaitGrant(ctx)
	}
	if err != nil {
		lock.free() // also leaves the queue, or releases a grant that raced with cancellation
		return nil, noteDeadline(ctx, err)
	}

	lock.readGrants(1+len(options.also), options.shared)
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

func (o lockOptions) native(ctx context.Context, args *arguments) C.pawl_acquire_options {
	waitMs := timeLeft(ctx, C.PAWL_FOREVER)
	if o.wait != forever {
		waitMs = min(waitMs, milliseconds(o.wait))
	}
	var ticket *C.char
	if o.ticket != nil {
		ticket = args.string(*o.ticket)
	}

	return C.pawl_acquire_options{
		size:        C.sizeof_pawl_acquire_options,
		wait_ms:     waitMs,
		ttl_ms:      milliseconds(o.ttl),
		max_hold_ms: milliseconds(o.maxHold),
		shared:      cBool(o.shared),
		cancel_fd:   -1,
		label:       args.optionalString(o.label),
		slots:       C.int(max(-1, min(o.slots, C.INT32_MAX))),
		also:        args.strings(o.also),
		n_also:      C.size_t(len(o.also)),
		fixed:       cBool(o.fixed),
		ticket:      ticket,
	}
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
func (l *Lock) readGrants(count int, shared bool) {
	l.slot = int(C.pawl_slot(l.handle))
	l.grants = make([]Grant, count)
	for i := range l.grants {
		l.grants[i] = Grant{
			Name:    C.GoString(C.pawl_name_at(l.handle, C.size_t(i))),
			Token:   int64(C.pawl_token_at(l.handle, C.size_t(i))),
			Backend: l.client.backend,
			shared:  shared,
		}
	}
}
