package tests

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	_ "github.com/mattn/go-sqlite3"
	"github.com/pressly/goose/v3"
	"github.com/redis/go-redis/v9"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/mysqldialect"
	"github.com/uptrace/bun/dialect/pgdialect"
	"github.com/uptrace/bun/dialect/sqlitedialect"
	"github.com/uptrace/bun/schema"
	gormmysql "gorm.io/driver/mysql"
	gormpostgres "gorm.io/driver/postgres"
	gormsqlite "gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"example.com/pawl"
)

var (
	allDialects = []pawl.Dialect{pawl.PostgreSQL, pawl.MySQL, pawl.SQLite}
	drivers     = map[pawl.Dialect]string{"postgresql": "pgx", "mysql": "mysql", "sqlite": "sqlite3"}
	oddNames    = []string{
		"it's", "a\"b`c", `back\`, "100% %s", ":a ? ?x $1 @b", "--;/*", "É é 锁🔒", strings.Repeat("x", 400),
	}
)

// A database is empty at first. Its pool prepares and checks the data.
type database struct {
	dialect pawl.Dialect
	source  string
	pool    *sql.DB
}

func openPool(t *testing.T, driver, source string) *sql.DB {
	pool := must(sql.Open(driver, source))
	t.Cleanup(func() { pool.Close() })
	return pool
}

func newDatabase(t *testing.T, dialect pawl.Dialect) database {
	name := "test_" + strings.ToLower(rand.Text())
	source := filepath.Join(t.TempDir(), name)
	if dialect != pawl.SQLite {
		server := must(url.Parse(serviceURL(t, string(dialect))))
		format := fmt.Sprintf("postgresql://%s@%s/%%s?sslmode=disable", server.User, server.Host)
		if dialect == pawl.MySQL {
			format = fmt.Sprintf("%s@tcp(%s)/%%s", server.User, server.Host)
		}

		admin := openPool(t, drivers[dialect], fmt.Sprintf(format, server.Path[1:]))
		must(admin.Exec("CREATE DATABASE " + name))
		source = fmt.Sprintf(format, name)
	}
	return database{dialect, source, openPool(t, drivers[dialect], source)}
}

func (d database) number(query string) (result int) {
	must(0, d.pool.QueryRow(query).Scan(&result))
	return result
}

// A library has a handle in autocommit mode, and runs one statement in a fenced transaction.
type library struct {
	autocommit pawl.DB
	transact   func(lock pawl.GrantSource, statement string) error
}

// fenced runs the steps of a transaction, and commits it if both succeed.
func fenced(tx *sql.Tx, fence func() error, statement string) error {
	defer tx.Rollback()
	if err := fence(); err != nil {
		return err
	}
	if _, err := tx.Exec(statement); err != nil {
		return err
	}
	return tx.Commit()
}

func withSQL(_ *testing.T, d database) library {
	dialect := d.dialect
	return library{pawl.SQL(dialect, d.pool), func(lock pawl.GrantSource, statement string) error {
		tx := must(d.pool.Begin())
		return fenced(tx, func() error { return pawl.SQL(dialect, tx).Fence(ctx, lock) }, statement)
	}}
}

func withLibpq(t *testing.T, d database) library {
	d.pool = openPool(t, "postgres", d.source)
	return withSQL(t, d)
}

// An anonymous handle does not show whether it is a transaction.
type anonymous struct{ pawl.SQLHandle }

func withAnonymous(_ *testing.T, d database) library {
	return library{pawl.SQL(d.dialect, anonymous{d.pool}), func(lock pawl.GrantSource, statement string) error {
		tx := must(d.pool.Begin())
		return fenced(tx, func() error { return pawl.SQL(d.dialect, anonymous{tx}).Fence(ctx, lock) }, statement)
	}}
}

func withBun(_ *testing.T, d database) library {
	dialect := d.dialect
	db := bun.NewDB(d.pool, map[pawl.Dialect]schema.Dialect{
		pawl.PostgreSQL: pgdialect.New(),
		pawl.MySQL:      mysqldialect.New(),
		pawl.SQLite:     sqlitedialect.New(),
	}[dialect])

	return library{pawl.SQL(dialect, db), func(lock pawl.GrantSource, statement string) error {
		return db.RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
			if err := pawl.SQL(dialect, tx).Fence(ctx, lock); err != nil {
				return err
			}
			return errorOf(tx.NewRaw(statement).Exec(ctx))
		})
	}}
}

func withPgx(t *testing.T, d database) library {
	pool := must(pgxpool.New(ctx, d.source))
	t.Cleanup(pool.Close)
	fence := func(tx pgx.Tx, lock pawl.GrantSource) error { return pawl.Pgx(tx).Fence(ctx, lock) }

	return library{pawl.Pgx(pool), func(lock pawl.GrantSource, statement string) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if err := fence(tx, lock); err != nil {
				return err
			}
			return errorOf(tx.Exec(ctx, statement))
		})
	}}
}

func withGORM(prepare bool) func(*testing.T, database) library {
	return func(_ *testing.T, d database) library {
		dialect := d.dialect
		db := must(gorm.Open(map[pawl.Dialect]gorm.Dialector{
			pawl.PostgreSQL: gormpostgres.New(gormpostgres.Config{Conn: d.pool}),
			pawl.MySQL:      gormmysql.New(gormmysql.Config{Conn: d.pool}),
			pawl.SQLite:     gormsqlite.New(gormsqlite.Config{Conn: d.pool}),
		}[dialect], &gorm.Config{PrepareStmt: prepare, TranslateError: true, Logger: logger.Discard}))
		fence := func(tx *gorm.DB, lock pawl.GrantSource) error {
			return pawl.SQL(dialect, tx.Statement.ConnPool).Fence(ctx, lock)
		}

		autocommit := pawl.SQL(dialect, db.Statement.ConnPool)
		return library{autocommit, func(lock pawl.GrantSource, statement string) error {
			return db.Transaction(func(tx *gorm.DB) error {
				if err := fence(tx, lock); err != nil {
					return err
				}
				return tx.Exec(statement).Error
			})
		}}
	}
}

func TestFenceWithEachLibrary(t *testing.T) {
	for _, entry := range []struct {
		name     string
		dialects []pawl.Dialect
		open     func(*testing.T, database) library
	}{
		{"sql", allDialects, withSQL},
		{"libpq", allDialects[:1], withLibpq},
		{"pgx", allDialects[:1], withPgx},
		{"bun", allDialects, withBun},
		{"gorm", allDialects, withGORM(false)},
		{"gorm-prepared", allDialects, withGORM(true)},
		{"anonymous", allDialects, withAnonymous},
	} {
		for _, dialect := range entry.dialects {
			t.Run(entry.name+"-"+string(dialect), func(t *testing.T) {
				d := newDatabase(t, dialect)
				testLibrary(t, d, entry.open(t, d))
			})
		}
	}
}

func twoHolders(t *testing.T) (stale, current *pawl.Lock) {
	locks := open(t, serviceURL(t, "file"))
	stale = must(locks.Lock(ctx, t.Name()))
	expect(t, stale.Unlock(), nil)
	return stale, must(locks.Lock(ctx, t.Name()))
}

func testLibrary(t *testing.T, d database, l library) {
	const nothing = "DELETE FROM items WHERE n < 0"
	stale, current := twoHolders(t)
	must(d.pool.Exec("CREATE TABLE items (n int PRIMARY KEY)"))
	expect(t, l.transact(stale, nothing), pawl.ErrUnsafe)
	expect(t, l.autocommit.Install(ctx), nil)
	testStore(t, l.autocommit, func(lock pawl.GrantSource) error { return l.transact(lock, nothing) })
	if d.dialect != pawl.SQLite { // its writers would race against a busy timeout
		testRequests(t, d, l)
	}

	expect(t, l.autocommit.Seal(ctx, stale), nil)
	expect(t, l.transact(stale, "INSERT INTO items VALUES (1)"), nil)
	expect(t, l.autocommit.Seal(ctx, current), nil)
	expect(t, l.transact(current, "INSERT INTO items VALUES (2)"), nil)
	expect(t, l.autocommit.Install(ctx), nil)
	expect(t, l.transact(stale, "DELETE FROM items"), pawl.ErrStaleToken)
	expect(t, l.autocommit.Fence(ctx, current), pawl.ErrInvalid)
	equal(t, d.number("SELECT sum(n) FROM items"), 3)

	// A name that shared a fence with an earlier one would be stale.
	for i, name := range oddNames {
		expect(t, l.autocommit.Seal(ctx, foreignGrant(name, int64(100-i))), nil)
		expect(t, l.transact(foreignGrant(name, 1), nothing), pawl.ErrStaleToken)
	}

	duplicate := l.transact(current, "INSERT INTO items VALUES (1)")
	equal(t, duplicate != nil && !errors.As(pawl.Classify(duplicate), new(*pawl.Error)), true)
	if d.dialect != pawl.PostgreSQL {
		return
	}

	must(d.pool.Exec("SELECT pawl.protect('items', $1)", current.Name()))
	expect(t, l.transact(current, "INSERT INTO items VALUES (3)"), nil)
	refusal := l.transact(foreignGrant(oddNames[0], 100), "DELETE FROM items")
	expect(t, pawl.Classify(refusal), pawl.ErrNoToken)
	expect(t, pawl.Classify(refusal), refusal)
	equal(t, d.number("SELECT sum(n) FROM items"), 6)
}

func TestFenceCoversEachNameAndRefusesALocalLock(t *testing.T) {
	for _, dialect := range allDialects {
		t.Run(string(dialect), func(t *testing.T) {
			l := withSQL(t, newDatabase(t, dialect))
			expect(t, l.autocommit.Install(ctx), nil)
			redisClient := open(t, serviceURL(t, "redis"))
			lock := must(redisClient.Lock(ctx, "fence:b", pawl.Also("fence:a"), pawl.Seal(l.autocommit)))
			expect(t, l.transact(lock, "SELECT 1"), nil)

			for _, grant := range lock.Grants() {
				grant.Token--
				expect(t, l.transact(grant, "SELECT 1"), pawl.ErrStaleToken)
			}
			expect(t, l.autocommit.Seal(ctx, foreignGrant("fence:b", lock.Token()+1)), nil)
			expect(t, l.transact(lock, "SELECT 1"), pawl.ErrStaleToken)

			twice := pawl.Seal(l.autocommit, l.autocommit)
			expect(t, open(t, serviceURL(t, "mem")).Do(ctx, "c", doNothing, twice), pawl.ErrStaleToken)
			fileClient := open(t, serviceURL(t, "file"))
			local := must(fileClient.Lock(ctx, "fence:a"))
			expect(t, l.transact(local, "SELECT 1"), pawl.ErrWrongLock)
			expect(t, l.autocommit.Seal(ctx, local), pawl.ErrWrongLock)
			expect(t, l.transact(foreignGrant("a\x00b", 1), "SELECT 1"), pawl.ErrInvalid)
		})
	}
}

func TestGooseInstallsTheFenceAndASealRefusesATransaction(t *testing.T) {
	for _, dialect := range allDialects {
		t.Run(string(dialect), func(t *testing.T) {
			d := newDatabase(t, dialect)
			script := "-- +goose Up\n"
			for _, statement := range must(pawl.InstallSQL(dialect)) {
				script += "-- +goose StatementBegin\n" + statement + "\n-- +goose StatementEnd\n"
			}
			names := map[pawl.Dialect]goose.Dialect{"postgresql": "postgres", "mysql": "mysql", "sqlite": "sqlite3"}
			files := fstest.MapFS{"1_fence.sql": {Data: []byte(script)}}
			provider := must(goose.NewProvider(names[dialect], d.pool, files))
			must(provider.Up(ctx))

			grant := foreignGrant("a", 1)
			expect(t, pawl.SQL(dialect, d.pool).Seal(ctx, grant), nil)
			tx := must(d.pool.Begin())
			defer tx.Rollback()
			expect(t, pawl.SQL(dialect, tx).Seal(ctx, grant), pawl.ErrInvalid)
			expect(t, pawl.SQL(dialect, anonymous{tx}).Seal(ctx, grant), pawl.ErrInvalid)
		})
	}
}

func TestGORMDoesNotKeepAStatementForEachToken(t *testing.T) {
	d := newDatabase(t, pawl.MySQL)
	expect(t, pawl.SQL(d.dialect, d.pool).Install(ctx), nil)
	dialector := gormmysql.New(gormmysql.Config{Conn: d.pool})
	db := must(gorm.Open(dialector, &gorm.Config{PrepareStmt: true}))

	grant := foreignGrant("a", 1)
	expect(t, pawl.SQL(d.dialect, db.Statement.ConnPool).Seal(ctx, grant), nil)
	expect(t, db.Transaction(func(tx *gorm.DB) error {
		return pawl.SQL(d.dialect, tx.Statement.ConnPool).Fence(ctx, grant)
	}), nil)
	equal(t, len(db.ConnPool.(*gorm.PreparedStmtDB).Stmts.Keys()), 0)
}

func TestDeadlockRemainsTheErrorOfTheDriver(t *testing.T) {
	d := newDatabase(t, pawl.PostgreSQL)
	expect(t, pawl.SQL(d.dialect, d.pool).Install(ctx), nil)
	lock := func(tx *sql.Tx, name string) error {
		return errorOf(tx.ExecContext(ctx, "SELECT pawl.lock($1)", name))
	}

	first := must(d.pool.BeginTx(t.Context(), nil))
	second := must(d.pool.BeginTx(t.Context(), nil))
	expect(t, lock(first, "a"), nil)
	expect(t, lock(second, "b"), nil)
	results := make(chan error)
	go func() { results <- lock(first, "b") }()
	go func() { results <- lock(second, "a") }()

	err := pawl.Classify(errors.Join(<-results, <-results))
	equal(t, strings.Contains(fmt.Sprint(err), "deadlock"), true)
	equal(t, errors.As(err, new(*pawl.Error)), false)
}

// opaque hides the text of its cause.
type opaque struct{ error }

func (o opaque) Error() string { return "the request failed" }
func (o opaque) Unwrap() error { return o.error }

func TestClassifyReadsOnlyTheInnermostErrors(t *testing.T) {
	refusal := errors.New("ERROR: pawl: stale token 1 for a")
	expect(t, pawl.Classify(errors.Join(context.Canceled, opaque{refusal})), pawl.ErrStaleToken)
	expect(t, pawl.Classify(nil), nil)

	quoting := fmt.Errorf("cannot store %q: %w", refusal, sql.ErrConnDone)
	equal(t, pawl.Classify(quoting), quoting)
}

func TestErrorHidesAPasswordInTheName(t *testing.T) {
	for _, name := range []string{"host=db password=x", "redis://:x@db", "app:x@tcp(db)/app"} {
		equal(t, (&pawl.Error{Name: name, Message: "m"}).Error(), `pawl: lock "***": m`)
	}
}

func TestAdviceSaysWhereToGetTheCommand(t *testing.T) {
	message := pawl.Classify(errors.New("pawl_stale_token")).Error()
	equal(t, strings.Contains(message, "release archive"), true)
}

func TestFenceOnRedis(t *testing.T) {
	type evalFunc func(lock pawl.GrantSource, script string, keys []string, args ...any) (any, error)
	withGoRedis := func(client redis.UniversalClient) evalFunc {
		return func(lock pawl.GrantSource, script string, keys []string, args ...any) (any, error) {
			return pawl.GoRedis(client).Eval(ctx, lock, script, keys, args...)
		}
	}

	single := redis.NewClient(must(redis.ParseURL(serviceURL(t, "redis") + "?max_retries=-1")))
	defer single.Close()
	cluster := redis.NewClusterClient(must(redis.ParseClusterURL(serviceURL(t, "redis_cluster") + "?max_redirects=-1")))
	defer cluster.Close()

	eval := func(ctx context.Context, script string, keys []string, args ...any) (any, error) {
		return single.Eval(ctx, script, keys, args...).Result()
	}
	withFunction := func(lock pawl.GrantSource, script string, keys []string, args ...any) (any, error) {
		return pawl.Redis(eval).Eval(ctx, lock, script, keys, args...)
	}

	for name, entry := range map[string]struct {
		eval  evalFunc
		store pawl.Redis
	}{
		"single":   {withGoRedis(single), pawl.GoRedis(single)},
		"cluster":  {withGoRedis(cluster), pawl.GoRedis(cluster)},
		"function": {withFunction, eval},
	} {
		t.Run(name, func(t *testing.T) {
			testStore(t, entry.store, func(lock pawl.GrantSource) error { return errorOf(entry.eval(lock, "return 1", nil)) })

			const set = "redis.call('SET', KEYS[1], ARGV[1]) return #KEYS + #ARGV"
			stale, current := twoHolders(t)
			keys := []string{"{" + t.Name() + "}:data"}
			expect(t, entry.store.Seal(ctx, stale), nil)
			equal(t, must(entry.eval(stale, set, keys, "first")), any(int64(2)))

			expect(t, entry.store.Seal(ctx, current), nil)
			expect(t, errorOf(entry.eval(stale, set, keys, "late")), pawl.ErrStaleToken)
			equal(t, must(entry.eval(current, "return redis.call('GET', KEYS[1])", keys)), "first")
			equal(t, errorOf(entry.eval(current, "return nil", nil)), error(redis.Nil))

			const losing = "if redis.call('INCR', KEYS[1]) == 1 then return string.rep('x', 5e6) end"
			runs := []string{keys[0] + ":runs"}
			expect(t, errorOf(entry.eval(current, losing, runs)), io.EOF)
			equal(t, must(entry.eval(current, "return redis.call('GET', KEYS[1])", runs)), "1")

			tag := "{" + t.Name() + "}"
			fileClient := open(t, serviceURL(t, "file"))
			both := must(fileClient.Lock(ctx, tag+"b", pawl.Also(tag+"a"), pawl.Seal(entry.store)))
			equal(t, must(entry.eval(both, set, keys, "both")), any(int64(2)))
			for _, grant := range both.Grants() {
				grant.Token--
				expect(t, entry.store.Seal(ctx, grant), pawl.ErrStaleToken)
			}
		})
	}

	expect(t, pawl.GoRedis(single.Pipeline()).Seal(ctx, foreignGrant("a", 1)), pawl.ErrInvalid)
	elsewhere := errorOf(withGoRedis(cluster)(foreignGrant("a", 1), "", []string{"b"}))
	expect(t, elsewhere, pawl.ErrInvalid)
}
