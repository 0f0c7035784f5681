package tests

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/pawl"
)

func TestLockExcludesAndTokensRise(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		const name = "exclusive:🔒"
		holder, rival := open(t, url), open(t, url)
		expect(t, holder.Connect(within(t, patience)), nil)

		first := must(holder.Lock(ctx, name))
		equal(t, first.Name(), name)
		expect(t, first.Err(), nil)
		expect(t, first.Verify(ctx), nil)
		busy := errorOf(rival.TryLock(ctx, name))
		expect(t, busy, pawl.ErrBusy)
		equal(t, details(busy).Name, name)
		equal(t, strings.HasPrefix(busy.Error(), `pawl: lock "`+name+`": `), true)
		equal(t, strings.Contains(details(busy).Holder, fmt.Sprint("pid ", os.Getpid())), true)
		expect(t, errorOf(rival.Lock(within(t, 50*time.Millisecond), name)), context.DeadlineExceeded)

		expect(t, first.Unlock(), nil)
		equal(t, must(rival.Lock(ctx, name)).Token() > first.Token(), true)
	})
}

func TestSharedHoldersExcludeAWriter(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	must(locks.Lock(ctx, "shared", pawl.Shared()))
	must(locks.Lock(ctx, "shared", pawl.Shared()))
	expect(t, errorOf(locks.TryLock(ctx, "shared")), pawl.ErrBusy)
}

func TestSlotsLimitHolders(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	first := must(locks.Lock(ctx, "slots", pawl.Slots(2)))
	second := must(locks.Lock(ctx, "slots", pawl.Slots(2)))
	equal(t, first.Slot()+second.Slot(), 3)
	expect(t, errorOf(locks.TryLock(ctx, "slots", pawl.Slots(2))), pawl.ErrBusy)
}

func TestSeveralNamesAreHeldTogether(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	set := must(locks.Lock(ctx, "set:b", pawl.Also("set:a", "set:c")))
	equal(t, set.Grants()[1].Name, "set:a")
	expect(t, errorOf(locks.TryLock(ctx, "set:c")), pawl.ErrBusy)

	expect(t, set.Unlock(), nil)
	equal(t, must(locks.Lock(ctx, "set:c")).Token() > set.Grants()[2].Token, true)
}

func TestOnceRepeatsOnlyAFailedJob(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		locks := open(t, url)
		failure := errors.New("the job failed")
		fail := func(context.Context, *pawl.Lock, pawl.Period) error { return failure }
		expect(t, errorOf(locks.Once(ctx, "once", time.Hour, fail)), failure)
		expect(t, errorOf(locks.Once(ctx, "once", time.Hour, fail, pawl.Shared())), pawl.ErrInvalid)

		done := map[string]bool{}
		succeed := func(_ context.Context, _ *pawl.Lock, period pawl.Period) error {
			equal(t, done[period.ID], false)
			done[period.ID] = true
			return nil
		}
		equal(t, must(locks.Once(ctx, "once", time.Hour, succeed)), true)
		ranAgain := must(locks.Once(ctx, "once", time.Hour, succeed))
		equal(t, ranAgain, len(done) == 2) // the hour may have ended

		holder := must(locks.Lock(ctx, "once"))
		defer holder.Unlock()
		expect(t, errorOf(locks.Once(ctx, "once", time.Second, fail)), pawl.ErrTimeout)
		expect(t, errorOf(locks.Once(ctx, "once", time.Hour, fail, pawl.Wait(1))), pawl.ErrTimeout)
		expect(t, errorOf(locks.Once(ctx, "once", time.Hour, fail, pawl.Wait(0))), pawl.ErrBusy)
		offset := pawl.PeriodOffset(time.Hour)
		expect(t, errorOf(locks.Once(ctx, "once", time.Hour, fail, offset)), pawl.ErrInvalid)
	}, "redlock")
}

func TestWaitDoesNotLimitTheJob(t *testing.T) {
	job := func(ctx context.Context, _ *pawl.Lock, _ pawl.Period) error {
		<-within(t, 50*time.Millisecond).Done()
		return ctx.Err()
	}
	memClient := open(t, serviceURL(t, "mem"))
	equal(t, must(memClient.Once(ctx, "slow", time.Hour, job, pawl.Wait(1))), true)
}

func TestOnceSkipsAPeriodAfterALaterOne(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	job := func(context.Context, *pawl.Lock, pawl.Period) error { return nil }

	// This call counts as almost a day later, which is tomorrow unless the day has just begun.
	const day = 24 * time.Hour
	eventually(t, func() bool {
		clock := time.Now().Format(time.TimeOnly)
		return clock > "00:00:01" && clock < "23:59:30"
	})
	must(locks.Once(ctx, "skipped", day, job, pawl.PeriodOffset(time.Second-day)))
	expect(t, errorOf(locks.Once(ctx, "skipped", day, job)), pawl.ErrSkipped)
}

func TestInspectShowsAHolder(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	must(locks.Lock(ctx, "inspected"))

	entry := must(locks.Inspect(ctx, "inspected"))[0]
	equal(t, entry.Held, true)
	equal(t, entry.PID, os.Getpid())
	equal(t, entry.Label, "go test")
}

func expectLoss(t *testing.T, lock *pawl.Lock, work context.Context) {
	t.Helper()
	<-work.Done()
	expect(t, context.Cause(work), pawl.ErrLost)
	<-lock.Done()
	expect(t, lock.Unlock(), pawl.ErrLost)
	expect(t, lock.Err(), pawl.ErrLost)
	expect(t, context.Cause(lock.Context(ctx)), pawl.ErrLost)
}

func TestMaxHoldCancelsTheContext(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	lock := must(locks.Lock(ctx, "hung", pawl.MaxHold(100*time.Millisecond)))
	expectLoss(t, lock, lock.Context(within(t, patience)))
}

func TestRevocationCancelsTheContext(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		lock := must(open(t, url).Lock(ctx, "revoked"))
		work := lock.Context(within(t, patience))

		admin := open(t, url)
		equal(t, must(admin.Break(within(t, patience), "revoked", true)).WasHeld, true)
		if errors.Is(lock.Verify(ctx), pawl.ErrLost) {
			select {
			case <-lock.Done():
			default:
				t.Error("Done does not report the loss that Verify has found")
			}
		}
		expectLoss(t, lock, work)
		must(admin.Lock(within(t, patience), "revoked"))
	}, "file", "redlock")
}

func TestFixedLeaseIsExtendedAndReleasedLater(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		locks := open(t, url)
		lock := must(locks.Lock(ctx, "fixed", pawl.FixedLease()))
		expect(t, lock.Extend(ctx, 50*time.Second), nil)
		equal(t, lock.Remaining() > 15*time.Second, true)

		expect(t, lock.UnlockAfter(50*time.Second), nil)
		expect(t, lock.Err(), pawl.ErrReleased)
		expect(t, lock.Unlock(), nil)
		expect(t, errorOf(open(t, url).TryLock(ctx, "fixed")), pawl.ErrBusy)
	})
}

func TestTicketHandsTheLockOverOnce(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	first := must(locks.Lock(ctx, "job"))
	expect(t, errorOf(first.Detach(0)), pawl.ErrInvalid)
	ticket := must(first.Detach(time.Hour))
	expect(t, first.Err(), pawl.ErrReleased)
	expect(t, first.Unlock(), nil)
	equal(t, must(locks.Leader(ctx, "job")).Detached, true)

	expect(t, errorOf(locks.Lock(ctx, "job", pawl.Ticket(""))), pawl.ErrInvalid)
	second := must(locks.Lock(ctx, "job", pawl.Ticket(ticket)))
	equal(t, second.Token() > first.Token(), true)
	expect(t, errorOf(locks.Lock(ctx, "job", pawl.Ticket(ticket))), pawl.ErrTicket)
	expect(t, locks.Lead(ctx, "job", doNothing, pawl.Ticket(ticket)), pawl.ErrTicket)
	expect(t, second.Unlock(), nil)

	expect(t, locks.Do(ctx, "scoped", func(ctx context.Context, lock *pawl.Lock) error {
		ticket = must(lock.Detach(time.Hour))
		<-ctx.Done()
		return nil
	}), nil)
	expect(t, locks.Do(ctx, "scoped", doNothing, pawl.Ticket(ticket)), nil)

	reader := must(locks.Lock(ctx, "job", pawl.Shared()))
	expect(t, errorOf(reader.Detach(time.Hour)), pawl.ErrUnsupported)
	expect(t, reader.Err(), nil)
	expect(t, reader.Unlock(), nil)
}

func TestFixedLeaseOutlastsTheClient(t *testing.T) {
	url := serviceURL(t, "redis")
	locks := open(t, url)
	must(locks.Lock(ctx, "outlasting", pawl.FixedLease(), pawl.TTL(48*time.Hour)))
	locks.Close()
	expect(t, errorOf(open(t, url).TryLock(ctx, "outlasting")), pawl.ErrBusy)
}

func TestRotatedPasswordIsUsedForTheNextLogin(t *testing.T) {
	server := serviceURL(t, "redis")
	var password atomic.Value
	rotate := func(next string) {
		password.Store(next)
		run(t, "redis-cli", "-u", server, "ACL", "SETUSER", "rotating", "on", "resetpass", ">"+next, "~*", "&*", "+@all")
		run(t, "redis-cli", "-u", server, "CLIENT", "KILL", "USER", "rotating")
	}
	current := func() string { return password.Load().(string) }
	url := strings.Replace(server, "://", "://rotating:wrong@", 1)

	rotate("first")
	locks := must(pawl.Config{Password: current}.Open(url))
	defer locks.Close()

	verify := func(ctx context.Context, lock *pawl.Lock) error { return lock.Verify(ctx) }
	expect(t, locks.Do(within(t, patience), "rotated", verify), nil)
	rotate("second")
	expect(t, locks.Do(within(t, patience), "rotated", verify), nil)

	password.Store("wrong")
	run(t, "redis-cli", "-u", server, "ACL", "SETUSER", "rotating", "resetpass", ">third")
	run(t, "redis-cli", "-u", server, "CLIENT", "KILL", "USER", "rotating")
	expect(t, errorOf(locks.TryLock(ctx, "rotated")), pawl.ErrDenied)

	broken := pawl.Config{Password: func() string { panic("no vault") }}
	expect(t, errorOf(broken.Open(url)), pawl.ErrDenied)
}

func TestCancellationEndsOnlyTheWait(t *testing.T) {
	url := serviceURL(t, "redis")
	holder, waiter := open(t, url), open(t, url)
	wait, cancel := context.WithCancel(ctx)
	lock := must(holder.Lock(wait, "cancelled"))

	result := make(chan error)
	go func() { result <- errorOf(waiter.Lock(wait, "cancelled")) }()
	eventually(t, func() bool { return len(must(holder.Inspect(ctx, "cancelled"))) == 2 })

	cancel()
	expect(t, <-result, context.Canceled)
	eventually(t, func() bool { return len(must(holder.Inspect(ctx, "cancelled"))) == 1 })
	expect(t, lock.Unlock(), nil)
}

func TestGrantThatRacesWithCancellationIsReleased(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	for range 100 {
		holder := must(locks.Lock(within(t, patience), "raced"))
		wait, cancel := context.WithCancel(ctx)
		go func() {
			holder.Unlock()
			cancel()
		}()

		if lock, err := locks.Lock(wait, "raced"); err == nil {
			expect(t, lock.Unlock(), nil)
		}
	}
}

// A startedContext cannot expire before a call has begun, which would fail with ErrCanceled.
type startedContext struct {
	context.Context
	checked atomic.Bool
}

func (c *startedContext) Err() error {
	if c.checked.Swap(true) {
		return c.Context.Err()
	}
	return nil
}

func TestSilentServerIsNotATimeout(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	locks := open(t, "redis://"+listener.Addr().String())

	const timeout = 50 * time.Millisecond
	short := func() context.Context { return &startedContext{Context: within(t, timeout)} }

	for _, err := range []error{
		locks.Connect(short()),
		errorOf(locks.Inspect(short(), "a")),
		errorOf(locks.Lock(short(), "a")),
	} {
		expect(t, err, context.DeadlineExceeded)
		expect(t, err, pawl.ErrUnreachable)
	}
	expect(t, errorOf(locks.Lock(within(t, 0), "a")), pawl.ErrCanceled)

	cancelled, cancel := context.WithCancel(ctx)
	time.AfterFunc(timeout, cancel)
	expect(t, errorOf(locks.TryLock(cancelled, "b")), context.Canceled)
}

// A hiddenDeadline tells libpawl nothing of its deadline, as if libpawl were awaiting a first reply.
type hiddenDeadline struct{ context.Context }

func (hiddenDeadline) Deadline() (time.Time, bool) { return time.Time{}, false }

func TestDeadlineEndsAWaitThatLibpawlDoesNot(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	must(locks.Lock(ctx, "a"))
	result := inBackground(func() error {
		return locks.Do(hiddenDeadline{within(t, 50*time.Millisecond)}, "a", doNothing)
	})
	expect(t, receive(t, result), context.DeadlineExceeded)
}

func TestThousandWaitersUseFewThreads(t *testing.T) {
	const waiters = 1000
	countThreads := func() int { return len(must(os.ReadDir("/proc/self/task"))) }
	locks := must(pawl.Config{MaxPending: waiters}.Open(serviceURL(t, "redis")))
	defer locks.Close()
	first := must(locks.Lock(ctx, "crowded"))
	before := countThreads()

	var holders atomic.Int32
	results := make(chan error)
	for range waiters + 1 {
		go func() {
			lock, err := locks.Lock(ctx, "crowded")
			if err == nil {
				if holders.Add(1) != 1 {
					t.Error("two goroutines hold the lock")
				}
				runtime.Gosched()
				holders.Add(-1)
				err = lock.Unlock()
			}
			results <- err
		}()
	}

	expect(t, <-results, pawl.ErrOverload) // all other goroutines are now waiting
	expect(t, first.Unlock(), nil)
	for range waiters {
		expect(t, <-results, nil)
	}

	// The Go runtime keeps the threads that it has started. It starts more on a loaded machine.
	added := countThreads() - before
	t.Logf("%d waiters added %d threads to %d", waiters, added, before)
	equal(t, added <= waiters/4+runtime.GOMAXPROCS(0), true)
}
