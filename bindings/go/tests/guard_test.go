package tests

import (
	"os"
	"testing"

	"example.com/pawl"
)

func twoHolders(t *testing.T) (stale, current *pawl.Lock) {
	locks := open(t, serviceURL(t, "file"))
	stale = must(locks.Lock(ctx, t.Name()))
	expect(t, stale.Unlock(), nil)
	return stale, must(locks.Lock(ctx, t.Name()))
}

func TestGuardRefusesAStaleToken(t *testing.T) {
	for _, store := range []string{"dir", "redis", "postgresql", "etcd"} {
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
	expect(t, guard.Exec("other", current, onSecondHandle), pawl.ErrStaleToken)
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
	guard := must(pawl.OpenGuard(serviceURL(t, "dir")))
	defer guard.Close()
	stale, current := twoHolders(t)

	changes := 0
	change := func() error {
		changes++
		return nil
	}
	expect(t, guard.Exec("file", current, change, pawl.WithRule(pawl.RuleGT)), nil)
	expect(t, guard.Exec("file", current, change), pawl.ErrStaleToken)
	expect(t, guard.Exec("file", stale, change), pawl.ErrStaleToken)
	equal(t, changes, 1)
}
