package pawl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A Dialect names a kind of SQL database.
type Dialect string

const (
	PostgreSQL Dialect = "postgresql"
	MySQL      Dialect = "mysql" // also MariaDB
	SQLite     Dialect = "sqlite"
)

// A DB fences data in the application's own SQL database. Create it with [SQL] or [Pgx]. No method
// ends the caller's transaction.
type DB struct {
	dialect       Dialect
	exec          func(ctx context.Context, statement string) error
	isTransaction bool // by the type of the handle
}

// Fence checks and raises the fence of each of the lock's names. Call it first in each transaction,
// before any read. Once the transaction has committed, the database refuses all earlier holders.
// The lock can be on any backend. After an error, roll back: MySQL and SQLite would let the
// transaction continue.
//
// Fence fails with [ErrStaleToken] if a later holder has raised the fence, and with [ErrWrongLock]
// if the lock is local but a server's lock has raised it. It fails with [ErrInvalid] if no
// transaction is open, its snapshot is too old, or the isolation level needs [DB.Seal] first. It
// fails with [ErrUnsafe] before [DB.Install] or if the table has another shape, and with
// [ErrDenied] if the role may not use fences. Other errors are the library's.
func (db DB) Fence(ctx context.Context, lock TokenSource) error {
	err := db.runForEach(ctx, lock, fenceSQL, !db.isTransaction)
	if err != nil || db.isTransaction || db.dialect != SQLite {
		return err
	}

	// SQLite has no statement that fails only in autocommit mode, but a seal's probe does the opposite.
	if err = db.exec(ctx, sqliteProbe); err == nil {
		return named(grantOf(lock).Name, newError(ErrInvalid, noTransaction))
	} else if errors.Is(Classify(err), ErrInvalid) {
		return nil
	}
	return err
}

// Seal raises the lock's fence, so that the database refuses all earlier holders from now on. Call
// it first if you use what you read in a later transaction. On PostgreSQL above READ COMMITTED,
// also call it before the first [DB.Fence]. The errors are those of Fence, except that Seal needs
// a pool or connection, and refuses a transaction.
func (db DB) Seal(ctx context.Context, lock TokenSource) error {
	if db.isTransaction {
		return named(grantOf(lock).Name, newError(ErrInvalid, openTransaction))
	}
	return db.runForEach(ctx, lock, sealSQL, true)
}

// Install creates what [DB.Fence] needs. Any role that may fence can repeat it. On MySQL it commits
// the current transaction.
func (db DB) Install(ctx context.Context) error {
	statements, err := InstallSQL(db.dialect)
	for i := 0; err == nil && i < len(statements); i++ {
		err = db.exec(ctx, statements[i])
	}

	// MySQL needs the privilege even if the table exists.
	if err != nil && strings.Contains(err.Error(), "CREATE command denied") &&
		db.exec(ctx, "DO (SELECT uses FROM pawl_fence LIMIT 0)") == nil {
		return nil
	}
	return err
}

// runForEach runs the statements for all names, in the order that pawl_fence.h prescribes.
func (db DB) runForEach(ctx context.Context, lock TokenSource, sql templates, probes bool) error {
	type step struct{ name, statement string }
	var first, rest []step
	for _, grant := range sortedGrants(lock) {
		statements, err := sql.generate(db.dialect, grant)
		if err != nil {
			return named(grant.Name, err)
		}

		first = append(first, step{grant.Name, statements[0]})
		for _, statement := range statements[1:] {
			if probes || !strings.HasSuffix(statement, probe) {
				rest = append(rest, step{grant.Name, statement})
			}
		}
	}

	for _, step := range append(first, rest...) {
		if err := db.exec(ctx, step.statement); err != nil {
			return named(step.name, Classify(err))
		}
	}
	return nil
}

// A Redis fences the application's own Redis keys. Create it with [GoRedis], or convert a function
// that runs EVAL with any other library.
type Redis func(ctx context.Context, script string, keys []string, args ...any) (any, error)

// Eval checks and raises the lock's fence, runs a Lua script in the same step, and returns its
// reply. If it fails with [ErrStaleToken] or [ErrWrongLock], the script has not run. Other errors,
// including redis.Nil, are the library's.
//
// In a cluster, the keys must be in the hash slot of the lock's name, or Eval fails with
// [ErrInvalid]. For example, the lock "order:{7}" can fence "items:{7}", and the lock "orders" can
// fence "{orders}:count".
func (r Redis) Eval(
	ctx context.Context, lock TokenSource, script string, keys []string, args ...any,
) (any, error) {
	keys, args = slices.Clone(keys), slices.Clone(args)
	for _, grant := range sortedGrants(lock) {
		if err := grant.validate(); err != nil {
			return nil, named(grant.Name, err)
		}
		script = withPrelude(script)
		keys, args = append(keys, grant.fenceKey()), append(args, grant.fenceArgument())
	}

	reply, err := r(ctx, script, keys, args...)
	return reply, named(grantOf(lock).Name, Classify(err))
}

// Seal raises the lock's fence, so that [Redis.Eval] refuses all earlier holders from now on. Call
// it before reading keys that a later script updates.
func (r Redis) Seal(ctx context.Context, lock TokenSource) error {
	for _, grant := range sortedGrants(lock) {
		reply, err := r.Eval(ctx, grant, "return 1", nil)
		if err != nil {
			return err
		}
		if fmt.Sprint(reply) != "1" {
			return named(grant.Name,
				newError(ErrInvalid, "the seal has no reply; use a client instead of a pipeline"))
		}
	}
	return nil
}

// Classify converts a refusal that any library has reported to an [*Error], whose cause is err. For
// example, an unfenced write to a protected table then matches [ErrNoToken]. It returns nil and all
// other errors unchanged.
func Classify(err error) error {
	if err == nil || errors.As(err, new(*Error)) {
		return err
	}

	var refusal *Error
	if errors.As(classifyCauses(err), &refusal) {
		refusal.Cause = err
		return refusal
	}
	return err
}

// classifyCauses examines only the innermost errors, because a wrapper may hide the server's text,
// or quote the application's data.
func classifyCauses(err error) error {
	causes := []error{errors.Unwrap(err)}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		causes = joined.Unwrap()
	} else if causes[0] == nil {
		return classifyText(err.Error())
	}

	for _, cause := range causes {
		if refusal := classifyCauses(cause); refusal != nil {
			return refusal
		}
	}
	return nil
}

// sortedGrants uses one order, so that two holders of several names cannot deadlock.
func sortedGrants(source TokenSource) []Grant {
	lock, ok := source.(*Lock)
	if !ok || lock == nil {
		return []Grant{grantOf(source)}
	}

	grants := lock.Grants()
	slices.SortFunc(grants, func(a, b Grant) int { return strings.Compare(a.Name, b.Name) })
	return grants
}
