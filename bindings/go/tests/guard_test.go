package tests

import (
	"context"
	"os"
	"testing"
	"time"

	"example.com/pawl"
)

func twoHolders(t *testing.T) (stale, current *pawl.Lock) {
	locks := open(t, serviceURL(t, "file"))
	stale = must(locks.Lock(ctx, t.Name()))
	expect(t, stale.Unlock(), nil)
	return stale, must(locks.Lock(ctx, t.Name()))
}

func TestGuardRefusesAStaleToken(t *testing.T) {
	for _, store := range []string{"mem", "dir", "redis", "postgresql", "etcd"} {
		t.Run(store, func(t *testing.T) {
			guard := must(pawl.OpenGuard(serviceURL(t, store)))
			stale, current := twoHolders(t)
			expect(t, errorOf(guard.Get(ctx, "record")), pawl.ErrNoRecord)

			expect(t, guard.Put(ctx, "record", stale, []byte("a\x00b")), nil)
			expect(t, guard.Seal(ctx, "record", current), nil)
			expect(t, guard.Put(ctx, "record", stale, nil), pawl.ErrStaleToken)
			other := pawl.Grant{Name: "other", Token: current.Token()}
			expect(t, guard.Put(ctx, "record", other, []byte{}), pawl.ErrWrongLock)

			record := must(guard.Get(ctx, "record"))
			equal(t, string(record.Data), "a\x00b")
			equal(t, record.Grant, current.Grants()[0])

			guard.Close()
			guard.Close()
			expect(t, guard.Seal(ctx, "record", current), pawl.ErrClosed)
		})
	}
}

func TestRelativeURLKeepsItsStoreAfterChdir(t *testing.T) {
	stale, current := twoHolders(t)
	t.Chdir(t.TempDir())
	guard := must(pawl.OpenGuard("dir:store"))
	defer guard.Close()
	expect(t, guard.Seal(ctx, "record", current), nil)

	t.Chdir(t.TempDir())
	onSecondHandle := func() error { return guard.Put(ctx, "record", stale, nil) }
	expect(t, guard.Exec(ctx, "other", current, onSecondHandle), pawl.ErrStaleToken)
}

func TestRelativeURLKeepsItsStoreAfterASymlinkChanges(t *testing.T) {
	stale, current := twoHolders(t)
	link := t.TempDir() + "/current"
	expect(t, os.Symlink(t.TempDir(), link), nil)
	t.Chdir(link)
	first, second := must(pawl.OpenGuard("dir:store")), must(pawl.OpenGuard("dir:store"))
	defer first.Close()
	defer second.Close()
	expect(t, first.Seal(ctx, "record", current), nil)

	expect(t, os.Remove(link), nil)
	expect(t, os.Symlink(t.TempDir(), link), nil)
	expect(t, second.Put(ctx, "record", stale, nil), pawl.ErrStaleToken)
}

func TestExecRunsOnlyAnAcceptedChange(t *testing.T) {
	guard := must(pawl.GuardConfig{Rule: pawl.RuleGT, Writer: "ana", Timeout: time.Hour}.Open(serviceURL(t, "dir")))
	defer guard.Close()
	stale, current := twoHolders(t)

	changes := 0
	change := func() error {
		changes++
		return nil
	}
	expect(t, guard.Exec(ctx, "file", current, change), nil)
	expect(t, guard.Exec(ctx, "file", current, change), pawl.ErrStaleToken)
	expect(t, guard.Exec(ctx, "file", stale, change), pawl.ErrStaleToken)
	equal(t, must(guard.Get(ctx, "file")).Writer, "ana")

	// The cancelled call still enters later, and must then leave without running its change.
	later := pawl.Grant{Name: current.Name(), Token: current.Token() + 1}
	wait, cancel := context.WithCancel(ctx)
	defer cancel()
	blocked := func() error { return guard.Exec(cancelledByWaiting{wait, cancel}, "busy", later, change) }
	expect(t, guard.Exec(ctx, "busy", current, blocked), context.Canceled)
	eventually(t, func() bool { return must(guard.Get(ctx, "busy")).Grant.Token == later.Token })
	expect(t, guard.Seal(within(t, patience), "busy", later), nil)
	equal(t, changes, 1)
}

type cancelledByWaiting struct {
	context.Context
	cancel func()
}

func (c cancelledByWaiting) Done() <-chan struct{} {
	c.cancel()
	return c.Context.Done()
}
