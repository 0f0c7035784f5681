package tests

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"example.com/pawl"
	"example.com/pawl/pawltest"
)

func doNothing(context.Context, *pawl.Lock) error { return nil }

func TestDoReleasesOnEveryPath(t *testing.T) {
	locks, failure := open(t, serviceURL(t, "mem")), errors.New("the work failed")
	cancellable, cancel := context.WithCancel(ctx)
	defer cancel()

	for _, test := range []struct {
		end  func(ctx context.Context) error
		want any
	}{
		{func(context.Context) error { return nil }, nil},
		{func(context.Context) error { return failure }, failure},
		{func(context.Context) error { panic("panic") }, "panic"},
		{func(context.Context) error { runtime.Goexit(); return failure }, nil},
		{func(ctx context.Context) error { cancel(); return ctx.Err() }, context.Canceled},
	} {
		result := make(chan any, 2)
		go func() {
			defer func() { result <- recover() }()
			result <- locks.Do(cancellable, "a", func(ctx context.Context, _ *pawl.Lock) error { return test.end(ctx) })
		}()
		equal(t, receive(t, result), test.want)
		expect(t, locks.Do(ctx, "a", doNothing, pawl.Wait(0)), nil)
	}
}

func TestDoReportsALossWithTheErrorOfTheWork(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	for _, own := range []error{nil, errors.New("the work failed"), context.Canceled} {
		err := locks.Do(ctx, "a", func(ctx context.Context, lock *pawl.Lock) error {
			expect(t, pawltest.Lose(locks, "a"), nil)
			expect(t, context.Cause(ctx), pawl.ErrLost)
			return own
		})

		expect(t, err, pawl.ErrLost)
		equal(t, own == nil || errors.Is(err, own), true)
		equal(t, details(err).Name, "a")
		equal(t, details(err).Reason, pawl.ReasonRevoked)
	}
}

func TestWaitingForAnEnclosingLockFailsAtOnce(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		locks, other := open(t, url), open(t, url)
		job := func(context.Context, *pawl.Lock, pawl.Period) error { return nil }

		inner := func(ctx context.Context, _ *pawl.Lock) error {
			for _, name := range []string{"outer", "inner"} {
				expect(t, locks.Do(ctx, name, doNothing), pawl.ErrDeadlock)
				expect(t, errorOf(other.Lock(ctx, name, pawl.Wait(time.Hour))), pawl.ErrDeadlock)
				expect(t, locks.Do(ctx, "free", doNothing, pawl.Also(name)), pawl.ErrDeadlock)
				expect(t, locks.Lead(ctx, name, doNothing), pawl.ErrDeadlock)
				expect(t, errorOf(locks.TryLock(ctx, name)), pawl.ErrBusy)
			}
			if err := errorOf(locks.Once(ctx, "outer", time.Hour, job)); !errors.Is(err, pawl.ErrUnsupported) {
				expect(t, err, pawl.ErrDeadlock)
			}
			return nil
		}
		outer := func(ctx context.Context, _ *pawl.Lock) error { return locks.Do(ctx, "inner", inner) }
		expect(t, locks.Do(within(t, patience), "outer", outer), nil)
	})
}

func TestDetachedGoroutineWaitsForItsStarter(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	var result <-chan error
	var finished context.Context

	expect(t, locks.Do(ctx, "a", func(ctx context.Context, _ *pawl.Lock) error {
		finished = context.WithoutCancel(ctx)
		result = inBackground(func() error { return locks.Do(pawl.Detach(ctx), "a", doNothing) })
		eventually(t, func() bool { return len(must(locks.Inspect(ctx, "a"))) == 2 })
		return nil
	}), nil)

	expect(t, receive(t, result), nil)
	expect(t, locks.Do(finished, "a", doNothing), nil)
}
