package pawl

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"
)

// tokenSettings supplies a lock name and its token to the triggers of protected tables.
const tokenSettings = " FROM pg_catalog.set_config('pawl.lock', $1, true) AS lock_name," +
	" pg_catalog.set_config('pawl.token', $2, true) AS token"

// A Tx adds fencing and locks to the application's own PostgreSQL transaction. Create it with
// [SQL] or [Pgx]. They accept no pool or connection, because a check in autocommit mode protects
// nothing. Run `pawl init URL` once per database.
type Tx struct {
	queryRow func(ctx context.Context, query string, args ...any) Row
	keyMode  string
}

// A Row is a driver's result of a query.
type Row interface {
	Scan(destinations ...any) error
}

// SQLTx is implemented by [*sql.Tx] and by types that embed it.
type SQLTx interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	Commit() error
}

// PgxTx is implemented by pgx.Tx.
type PgxTx[R Row] interface {
	QueryRow(ctx context.Context, query string, args ...any) R
	Commit(ctx context.Context) error
}

// SQL wraps a transaction of database/sql.
func SQL(tx SQLTx) Tx { return newTx(tx.QueryRowContext) }

// Pgx wraps a transaction of pgx's native interface.
func Pgx[R Row](tx PgxTx[R]) Tx { return newTx(tx.QueryRow) }

func newTx[R Row](queryRow func(context.Context, string, ...any) R) Tx {
	return Tx{
		queryRow: func(ctx context.Context, query string, args ...any) Row {
			return queryRow(ctx, query, args...)
		},
		keyMode: "hashtextextended",
	}
}

// WithKeyMode selects how names map to advisory lock keys, like ?key= in a URL.
func (tx Tx) WithKeyMode(mode string) Tx {
	tx.keyMode = mode
	return tx
}

// Guard checks and records the token for a resource. Call it before reading or writing the data. A
// later holder then waits until the transaction ends. If a later holder came first, Guard fails
// with [ErrStaleToken] and the transaction is aborted. The lock can be on any backend.
//
// Guard includes [Tx.SetToken]. The role needs access:
// `pawl guard install URL --grant ROLE`.
func (tx Tx) Guard(ctx context.Context, resource string, lock TokenSource) error {
	grant := grantOf(lock)
	return tx.query(ctx, new(int64), "SELECT pawl.guard($3, $1, $2::bigint)"+tokenSettings,
		grant.Name, strconv.FormatInt(grant.Token, 10), resource)
}

// SetToken supplies the token for the following writes to protected tables (see pawl-guard(1)).
// Their triggers check it, so pass the error of each write to [SQLError].
func (tx Tx) SetToken(ctx context.Context, lock TokenSource) error {
	grant := grantOf(lock)
	return tx.query(ctx, new(int64), "SELECT 1"+tokenSettings,
		grant.Name, strconv.FormatInt(grant.Token, 10))
}

// Lock acquires a lock until the transaction ends. It conflicts with a [Client] of the same
// database. The only accepted option is [Shared]. An isolation level above READ COMMITTED fails
// with [ErrUnsafe]. If ctx or lock_timeout ends the wait, the transaction is aborted.
func (tx Tx) Lock(ctx context.Context, name string, options ...Option) (Grant, error) {
	return tx.acquire(ctx, "pawl.lock", name, collectOptions(options))
}

// TryLock is like [Tx.Lock], but fails with [ErrBusy] if the lock is held. The transaction then
// remains usable.
func (tx Tx) TryLock(ctx context.Context, name string, options ...Option) (Grant, error) {
	return tx.acquire(ctx, "pawl.try_lock", name, collectOptions(options))
}

func (tx Tx) acquire(
	ctx context.Context, function, name string, options lockOptions,
) (Grant, error) {
	if !reflect.DeepEqual(options, lockOptions{shared: options.shared}) {
		return Grant{}, newError(ErrUnsupported, "a transaction's lock accepts only the option Shared")
	}
	if options.shared {
		function += "_shared"
	}

	var token sql.NullInt64
	err := tx.query(ctx, &token, "SELECT "+function+"($1, key => $2)", name, tx.keyMode)
	if err != nil {
		return Grant{}, err
	}
	if !token.Valid {
		return Grant{}, newError(ErrBusy, name+" is held by another session")
	}
	return Grant{name, token.Int64}, nil
}

func (tx Tx) query(ctx context.Context, result any, query string, args ...any) error {
	for _, arg := range args {
		if text, _ := arg.(string); strings.ContainsRune(text, 0) || !utf8.ValidString(text) {
			return newError(ErrInvalid, "a name must be valid UTF-8 without NUL bytes")
		}
	}

	err := tx.queryRow(ctx, query, args...).Scan(result)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return contextError(ctx)
	}

	if known, ok := standardStates[sqlState(err)]; ok {
		return &Error{known.code, err.Error() + known.advice, err}
	}
	return SQLError(err)
}

// standardStates gives the meaning of PostgreSQL's errors when a pawl function raises them.
var standardStates = map[string]struct {
	code   Code
	advice string
}{
	"22023": {ErrInvalid, ""},
	"3F000": {ErrUnsafe, "; run `pawl init URL` for this database"},
	"40P01": {ErrBusy, "; retry the transaction"},
	"42501": {ErrDenied, "; guards need `pawl guard install URL --grant ROLE`"},
	"55P03": {ErrTimeout, ""},
	"57014": {ErrCanceled, ""},
}

var pawlStates = map[string]Code{
	"PW001": ErrStaleToken,
	"PW002": ErrWrongLock,
	"PW003": ErrNoToken,
	"PW004": ErrBadToken,
	"PW005": ErrUnsafe,  // isolation level
	"PW006": ErrUnsafe,  // clock skew
	"PW007": ErrInvalid, // no transaction
	"PW008": ErrUnsafe,  // schema version
	"PW009": ErrUnsafe,  // untrusted schema
	"PW010": ErrTimeout, // seal
}

// SQLError converts a driver's error to an [*Error] if pawl raised it on the server, for example
// to one that matches [ErrStaleToken]. It returns nil and all other errors unchanged.
func SQLError(err error) error {
	if code, ok := pawlStates[sqlState(err)]; ok {
		return &Error{code, strings.Replace(err.Error(), "pawl: ", "", 1), err}
	}
	return err
}

func sqlState(err error) string {
	var serverError interface{ SQLState() string }
	if errors.As(err, &serverError) {
		return serverError.SQLState()
	}
	return ""
}
