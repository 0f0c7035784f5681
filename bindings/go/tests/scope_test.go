package tests

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"testing"
	"time"
	"weak"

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

func TestGoroutineWaitsForTheLockOfItsStarter(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	var result <-chan error

	expect(t, locks.Do(ctx, "a", func(ctx context.Context, _ *pawl.Lock) error {
		result = inBackground(func() error { return locks.Do(context.WithoutCancel(ctx), "a", doNothing) })
		eventually(t, func() bool { return len(must(locks.Inspect(ctx, "a"))) == 2 })
		expect(t, locks.Do(ctx, "a", doNothing, pawl.Wait(time.Millisecond)), pawl.ErrBusy)
		return nil
	}), nil)
	expect(t, receive(t, result), nil)
}

func TestFinishedWorkSucceedsWithoutAConfirmedReleaseOrRecord(t *testing.T) {
	var log journal
	locks := must(pawl.Config{TTL: time.Hour, Logger: log.logger()}.Open(serviceURL(t, "mem")))
	defer locks.Close()

	job := func(context.Context, *pawl.Lock, pawl.Period) error { return pawltest.SetReachable(locks, false) }
	equal(t, must(locks.Once(ctx, "a", 24*time.Hour, job)), true)
	log.await(t, "WARN .*may not be recorded")

	pawltest.SetReachable(locks, true)
	lock := must(locks.Lock(ctx, "b"))
	pawltest.SetReachable(locks, false)
	expect(t, lock.Unlock(), nil)
	log.await(t, "WARN .*name=b .*cannot confirm the release")
}

func TestRefusedDelayStillReleasesTheLock(t *testing.T) {
	var log journal
	locks := must(pawl.Config{Logger: log.logger()}.Open(serviceURL(t, "mem")))
	defer locks.Close()

	lock := must(locks.TryLock(ctx, "a"))
	expect(t, lock.UnlockAfter(time.Second), pawl.ErrInvalid)
	expect(t, lock.Err(), pawl.ErrReleased)
	expect(t, locks.Do(ctx, "a", doNothing, pawl.Wait(0)), nil)
	log.await(t, "WARN .*released without a delay")
}

func TestSetCountsARepeatedNameOnce(t *testing.T) {
	var names []string
	for i := range 512 {
		names = append(names, strconv.Itoa(i%256))
	}
	memClient := open(t, serviceURL(t, "mem"))
	largest := must(memClient.Lock(ctx, "7", pawl.Also(names...)))
	equal(t, len(largest.Grants()), 256)
}

func TestLostLockIsFreedWithoutUnlock(t *testing.T) {
	locks := open(t, pawltest.URL())
	kept := must(locks.Lock(ctx, "kept"))
	dropped := weak.Make(must(locks.Lock(ctx, "dropped", pawl.Also("rest"), pawl.TTL(time.Hour))))
	expect(t, pawltest.Lose(locks, "kept"), nil)
	expect(t, pawltest.Lose(locks, "dropped"), nil)

	// The rest of the set is held for as long as the native lock exists.
	eventually(t, func() bool {
		runtime.GC()
		return dropped.Value() == nil && must(locks.Leader(ctx, "rest")) == nil
	})
	locks.Close()
	expect(t, kept.Unlock(), pawl.ErrLost)
}
