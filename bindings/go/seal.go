package pawl

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// A Store keeps fences beside its data. It is a [DB], a [Redis], the result of [Files.Directory], or
// a type of your own. One that passes the token on to a built-in store is as strict as that store.
type Store interface {
	// Seal raises the fence of each of the lock's names, so that the store refuses all earlier holders
	// from now on. Prefer the option [Seal]. A direct call is for a token from elsewhere. It can be
	// repeated, and therefore cannot tell two grants with one token apart.
	Seal(ctx context.Context, lock GrantSource) error
}

var errShared = newError(ErrInvalid,
	"a shared lock cannot seal or fence, because its holders would refuse each other; remove Shared")

// Seal raises the lock's fence in each store before the caller gets the lock. Read from the
// store afterwards, and fence each write. Of two grants with one token, only one passes, so name
// each database once.
// [Client.Once] seals only if its job is due. A [Shared] lock and a transaction are refused.
//
// A seal waits for the open transactions of earlier holders. The context limits that, but [Wait] does
// not. If a seal fails, the lock is released, a [Ticket] is spent, and the result matches the store's
// error, such as [ErrStaleToken].
func Seal(stores ...Store) Option {
	return func(o *lockOptions) {
		for _, store := range stores {
			if store == nil {
				o.err = newError(ErrInvalid, "a store of Seal is nil")
			} else if db, _ := store.(DB); db.isTransaction {
				o.err = newError(ErrInvalid, "a rollback would undo the seal; "+
					"pass the pool to Seal, and begin the transaction under the lock")
			}
		}
		o.stores = append(o.stores, stores...)
	}
}

const slowSeal = "the seal has waited for 10 s; an earlier holder's transaction may be open, or the " +
	"pool may have no free connection; acquire the lock before you begin a transaction"

// seal implements the option Seal. It releases the lock unless it succeeds, even after a panic.
func (l *Lock) seal(ctx context.Context, stores []Store) error {
	if len(stores) == 0 {
		return nil
	}

	sealed := false
	defer func() {
		if !sealed {
			l.Unlock()
		}
	}()

	// A pool waits without a limit, even if all its connections belong to callers that are sealing.
	warning := time.AfterFunc(10*time.Second, func() { l.warn(slowSeal) })
	defer warning.Stop()
	err := sealStrictly(l.Context(ctx), l, stores)

	// An interrupted driver need not say why it stopped, and a store can also succeed too late.
	switch {
	case l.Err() != nil:
		return errors.Join(l.Err(), err)
	case ctx.Err() != nil:
		return errors.Join(named(l.Name(), contextError(ctx)), err)
	}
	sealed = err == nil
	return err
}

// sealing is the set of each *Grant that the option Seal is passing to a store.
var sealing sync.Map

// isStrict reports whether the option Seal has caused this seal. An application's store may build a
// new grant, even with another name, so the token identifies it too. Tokens start from a clock in
// microseconds, which makes a chance match unlikely. Such a match could only refuse a repeated seal.
func (g Grant) isStrict() bool {
	found := g.sealID != 0
	sealing.Range(func(other, _ any) bool {
		found = found || other.(*Grant).Token == g.Token
		return !found
	})
	return found
}

func sealStrictly(ctx context.Context, lock *Lock, stores []Store) error {
	id := newSealID()
	var err error
	for i := 0; err == nil && i < len(stores); i++ {
		err = forEachGrant(lock, func(grant Grant) error {
			grant.sealID = id
			sealing.Store(&grant, nil)
			defer sealing.Delete(&grant)
			return stores[i].Seal(ctx, grant)
		})
	}

	if err != nil && codeOf(err) == 0 {
		return fmt.Errorf("pawl: lock %q: cannot seal: %w", lock.Name(), err)
	}
	return err
}

type directory struct {
	files Files
	path  string
}

// Directory returns the store for an existing directory and its subdirectories. All holders of a
// lock must seal the same directory.
func (f Files) Directory(path string) Store { return directory{f, path} }
