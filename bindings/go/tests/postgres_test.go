package tests

import (
	"context"
	"database/sql"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"

	"pawl"
)

func withEachDriver(t *testing.T, test func(t *testing.T, db *sql.DB)) {
	for _, driver := range []string{"pgx", "postgres"} {
		t.Run(driver, func(t *testing.T) {
			db := must(sql.Open(driver, serviceURL(t, "postgresql")+"?sslmode=disable"))
			t.Cleanup(func() { db.Close() })
			test(t, db)
		})
	}
}

func begin(t *testing.T, db *sql.DB) *sql.Tx {
	return must(db.BeginTx(t.Context(), nil))
}

func TestStaleTransactionCannotCommit(t *testing.T) {
	withEachDriver(t, func(t *testing.T, db *sql.DB) {
		stale, current := twoHolders(t)
		tx := begin(t, db)
		expect(t, pawl.SQL(tx).Guard(ctx, "a\x00", current), pawl.ErrInvalid)
		expect(t, pawl.SQL(tx).Guard(ctx, t.Name(), current), nil)
		expect(t, tx.Commit(), nil)

		tx = begin(t, db)
		expect(t, pawl.SQL(tx).Guard(ctx, t.Name(), stale), pawl.ErrStaleToken)
		equal(t, tx.Commit() != nil, true)
	})
}

func TestTransactionFollowsTheRuleOfItsResource(t *testing.T) {
	withEachDriver(t, func(t *testing.T, db *sql.DB) {
		_, current := twoHolders(t)
		store := must(pawl.OpenGuard(serviceURL(t, "postgresql")))
		defer store.Close()
		expect(t, store.Seal(ctx, t.Name(), current, pawl.WithRule(pawl.RuleGT)), nil)

		tx := pawl.SQL(begin(t, db))
		expect(t, tx.Guard(ctx, t.Name(), current), nil)
		expect(t, tx.Guard(ctx, t.Name(), current), pawl.ErrStaleToken)
	})
}

func TestProtectedTableChecksTheToken(t *testing.T) {
	withEachDriver(t, func(t *testing.T, db *sql.DB) {
		must(db.Exec("CREATE TABLE IF NOT EXISTS items (id text PRIMARY KEY)"))
		run(t, os.Getenv("PAWL_BIN"), "guard", "install", serviceURL(t, "postgresql"),
			"--protect", "items")
		stale, current := twoHolders(t)

		tx := begin(t, db)
		expect(t, pawl.SQL(tx).Guard(ctx, t.Name(), current), nil)
		must(tx.Exec("INSERT INTO items VALUES ($1)", t.Name()))
		expect(t, tx.Commit(), nil)

		const remove = "DELETE FROM items WHERE id = $1"
		expect(t, pawl.SQLError(errorOf(db.Exec(remove, t.Name()))), pawl.ErrNoToken)
		tx = begin(t, db)
		expect(t, pawl.SQL(tx).SetToken(ctx, stale), nil)
		expect(t, pawl.SQLError(errorOf(tx.Exec(remove, t.Name()))), pawl.ErrStaleToken)
	})
}

func TestTransactionHoldsALockUntilCommit(t *testing.T) {
	withEachDriver(t, func(t *testing.T, db *sql.DB) {
		name := t.Name()
		holder, rival := begin(t, db), pawl.SQL(begin(t, db))
		first := must(pawl.SQL(holder).Lock(ctx, name))
		expect(t, errorOf(rival.TryLock(ctx, name, pawl.Shared())), pawl.ErrBusy)
		expect(t, errorOf(rival.Lock(ctx, name, pawl.Slots(2))), pawl.ErrUnsupported)
		expect(t, errorOf(open(t, serviceURL(t, "postgresql")).TryLock(ctx, name)), pawl.ErrBusy)

		expect(t, holder.Commit(), nil)
		equal(t, must(rival.Lock(ctx, name, pawl.Shared())).Token > first.Token, true)
		must(pawl.SQL(begin(t, db)).TryLock(ctx, name, pawl.Shared()))
	})
}

func TestTransactionLockErrorsAreTyped(t *testing.T) {
	withEachDriver(t, func(t *testing.T, db *sql.DB) {
		tx := must(db.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead}))
		expect(t, errorOf(pawl.SQL(tx).Lock(ctx, t.Name())), pawl.ErrUnsafe)
		expect(t, errorOf(pawl.SQL(begin(t, db)).Lock(ctx, "")), pawl.ErrInvalid)

		must(pawl.SQL(begin(t, db)).Lock(ctx, t.Name()))
		tx = begin(t, db)
		must(tx.Exec("SET LOCAL lock_timeout = 10"))
		expect(t, errorOf(pawl.SQL(tx).Lock(ctx, t.Name())), pawl.ErrTimeout)
	})
}

func TestNativePgxTransaction(t *testing.T) {
	beginNative := func() pawl.Tx {
		conn := must(pgx.Connect(ctx, serviceURL(t, "postgresql")))
		t.Cleanup(func() { conn.Close(ctx) })
		return pawl.Pgx(must(conn.Begin(ctx)))
	}
	holder, rival := beginNative(), beginNative()

	grant := must(holder.Lock(ctx, "native"))
	expect(t, errorOf(rival.TryLock(ctx, "native")), pawl.ErrBusy)
	expect(t, errorOf(rival.Lock(within(t, 50*time.Millisecond), "native")), context.DeadlineExceeded)

	expect(t, holder.Guard(ctx, "native", grant), nil)
	grant.Token--
	expect(t, holder.Guard(ctx, "native", grant), pawl.ErrStaleToken)
}

func TestAutocommitHandlesAreNotTransactions(t *testing.T) {
	for _, handle := range []any{&sql.DB{}, &sql.Conn{}, &pgx.Conn{}, &pgxpool.Pool{}} {
		switch handle.(type) {
		case pawl.SQLTx, pawl.PgxTx[pgx.Row]:
			t.Errorf("%T is accepted as a transaction", handle)
		}
	}
}
