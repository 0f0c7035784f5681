package pawl

import (
	"context"
	"errors"
	"fmt"
	"regexp"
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
	isConnection  bool // likewise
}

// Fence checks that the fence of each of the lock's names equals its token. Call it first in each
// transaction that writes. A later holder's seal then waits until the transaction ends. The lock can
// be on any backend. After an error, roll back: MySQL and SQLite would let the transaction continue.
//
// Fence fails with [ErrStaleToken] if a later holder has raised the fence, and with [ErrWrongLock]
// if the lock is local but a server's lock has raised it. It fails with [ErrInvalid] if the option
// [Seal] is missing, no transaction is open, or its snapshot is older than the seal. It fails with
// [ErrUnsafe] before [DB.Install] or if the table has another shape, and with [ErrDenied] if the
// role may not use fences. Other errors are the library's.
func (db DB) Fence(ctx context.Context, lock GrantSource) error {
	err := db.run(lock, Grant.fenceSQL, func(statement string) error {
		if db.isTransaction && strings.HasSuffix(statement, probe) {
			return nil
		}
		return db.exec(ctx, statement)
	})
	if err != nil || db.isTransaction || db.dialect != SQLite {
		return err
	}

	// SQLite has no statement that fails only in autocommit mode, but a seal's probe does the opposite.
	seal, err := grantsOf(lock)[0].sealSQL(SQLite)
	if err != nil {
		return err
	}
	if err = db.exec(ctx, seal[len(seal)-1]); err == nil {
		return named(grantsOf(lock)[0].Name, newError(ErrInvalid, noTransaction))
	} else if errors.Is(Classify(err), ErrInvalid) {
		return nil
	}
	return err
}

// Seal implements [Store]. The errors are those of [DB.Fence], except that Seal needs a pool or
// connection, and refuses a transaction.
func (db DB) Seal(ctx context.Context, lock GrantSource) error {
	if db.isTransaction {
		return named(grantsOf(lock)[0].Name, newError(ErrInvalid, openTransaction))
	}

	// Only the failed statement is repeated, because a strict seal that has committed would refuse itself.
	return db.run(lock, Grant.sealSQL, func(statement string) error {
		err := db.exec(ctx, statement)
		for attempt := 1; attempt < maxSealAttempts && isSerializationFailure(err); attempt++ {
			err = db.exec(ctx, statement)
		}
		return err
	})
}

const maxSealAttempts = 10

// The errors of go-sql-driver/mysql and bun's pgdriver have no method SQLState.
var serializationFailure = regexp.MustCompile(`\((SQLSTATE=)?40001\)`)

func isSerializationFailure(err error) bool {
	var failure interface{ SQLState() string }
	if errors.As(err, &failure) {
		return failure.SQLState() == "40001"
	}
	return err != nil && serializationFailure.MatchString(err.Error())
}

// Install creates or upgrades what fences and locks need. A newer schema is not changed. Once the
// schema is current, any role that may use both can repeat it. On MySQL it commits the current
// transaction.
func (db DB) Install(ctx context.Context) error {
	statements, err := InstallSQL(db.dialect)
	for i := 0; err == nil && i < len(statements); i++ {
		err = db.exec(ctx, statements[i])
	}

	// MySQL needs the privilege even if the tables exist.
	if err != nil && strings.Contains(err.Error(), "CREATE command denied") {
		for _, statement := range statements {
			if strings.HasSuffix(statement, probe) && db.exec(ctx, statement) == nil {
				return nil
			}
		}
	}
	return err
}

// A Redis fences the application's own Redis keys. Create it with [GoRedis], or convert a function
// that runs EVAL with any other library. The function must not retry.
type Redis func(ctx context.Context, script string, keys []string, args ...any) (any, error)

// Eval checks the lock's fence, runs a Lua script in the same step, and returns its
// reply. After a refusal, the script has not run. The refusals are [ErrStaleToken], [ErrWrongLock],
// and [ErrInvalid] if the option [Seal] is missing. Other errors, including redis.Nil, are the library's.
//
// In a cluster, the keys must be in the hash slot of the lock's name, or Eval fails with
// [ErrInvalid]. For example, the lock "order:{7}" can fence "items:{7}", and the lock "orders" can
// fence "{orders}:count".
func (r Redis) Eval(
	ctx context.Context, lock GrantSource, script string, keys []string, args ...any,
) (any, error) {
	keys, args = slices.Clone(keys), slices.Clone(args)
	err := forEachGrant(lock, func(grant Grant) error {
		parts, err := grant.fenceLua(script)
		if err == nil {
			script, keys, args = parts[0], append(keys, parts[1]), append(args, parts[2])
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	reply, err := r(ctx, script, keys, args...)
	return reply, named(grantsOf(lock)[0].Name, Classify(err))
}

// Seal implements [Store].
func (r Redis) Seal(ctx context.Context, lock GrantSource) error {
	return forEachGrant(lock, func(grant Grant) error {
		parts, err := grant.sealLua()
		if err != nil {
			return err
		}

		reply, err := r(ctx, parts[0], parts[1:2], parts[2])
		if err == nil && fmt.Sprint(reply) != "1" {
			return newError(ErrInvalid, "the seal has no reply; use a client instead of a pipeline")
		}
		return Classify(err)
	})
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
