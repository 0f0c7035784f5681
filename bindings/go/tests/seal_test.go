package tests

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/lib/pq"

	"example.com/pawl"
	"example.com/pawl/pawltest"
)

type storeFunc func(context.Context, pawl.GrantSource) error

func (f storeFunc) Seal(ctx context.Context, lock pawl.GrantSource) error { return f(ctx, lock) }

func foreignGrant(name string, token int64) pawl.Grant {
	return pawl.Grant{Name: name, Token: token, Backend: pawl.UnknownBackend}
}

func expectText(t *testing.T, err, target error, text string) {
	t.Helper()
	expect(t, err, target)
	if !strings.Contains(err.Error(), text) {
		t.Fatalf("the error %q lacks %q", err, text)
	}
}

// testStore checks the rules that all stores share.
func testStore(t *testing.T, store pawl.Store, write func(pawl.GrantSource) error) {
	locks, name := open(t, serviceURL(t, "mem")), "rules:"+t.Name()
	work := func(_ context.Context, lock *pawl.Lock) error { return write(lock) }

	// A forgotten seal fails both without a fence and with a lower one.
	expectText(t, locks.Do(ctx, name, work), pawl.ErrInvalid, "unsealed token")
	first := must(locks.Lock(ctx, name, pawl.Seal(store)))
	expect(t, first.Unlock(), nil)
	expectText(t, locks.Do(ctx, name, work), pawl.ErrInvalid, "pawl.Seal")

	// Only the manual seal accepts an equal token.
	testTies(t, store)
	expect(t, store.Seal(ctx, first), nil)
	expect(t, write(first), nil)

	expect(t, locks.Do(ctx, name, doNothing, pawl.Seal(store), pawl.Wait(0)), nil)
	expect(t, write(first), pawl.ErrStaleToken)
	expect(t, store.Seal(ctx, first), pawl.ErrStaleToken)

	shared := must(locks.Lock(ctx, name, pawl.Shared()))
	for text, lock := range map[string]pawl.GrantSource{
		"remove Shared": shared,
		"shared lock":   shared.Grants()[0],
		"backend":       pawl.Grant{Name: name, Token: shared.Token()},
		"lock name":     nil,
	} {
		expectText(t, store.Seal(ctx, lock), pawl.ErrInvalid, text)
		expectText(t, write(lock), pawl.ErrInvalid, text)
	}
}

// forms has each way to run work under the lock "a".
var forms = map[string]func(context.Context, *pawl.Client, pawl.Work, pawl.Option) error{
	"Do": func(ctx context.Context, locks *pawl.Client, work pawl.Work, seal pawl.Option) error {
		return locks.Do(ctx, "a", work, seal)
	},
	"TryLock": func(ctx context.Context, locks *pawl.Client, work pawl.Work, seal pawl.Option) error {
		lock, err := locks.TryLock(ctx, "a", seal, pawl.FixedLease(), pawl.TTL(time.Hour))
		if err != nil {
			return err
		}
		return errors.Join(work(ctx, lock), lock.Unlock())
	},
	"Slots": func(ctx context.Context, locks *pawl.Client, work pawl.Work, seal pawl.Option) error {
		return locks.Do(ctx, "a", work, seal, pawl.Slots(2))
	},
	"Ticket": func(ctx context.Context, locks *pawl.Client, work pawl.Work, seal pawl.Option) error {
		detached := must(locks.Lock(ctx, "a"))
		ticket := must(detached.Detach(time.Hour))
		return locks.Do(ctx, "a", work, seal, pawl.Ticket(ticket))
	},
	"Once": func(ctx context.Context, locks *pawl.Client, work pawl.Work, seal pawl.Option) error {
		job := func(ctx context.Context, lock *pawl.Lock, _ pawl.Period) error { return work(ctx, lock) }
		return errorOf(locks.Once(ctx, "a", 24*time.Hour, job, seal))
	},
}

func TestWorkStartsOnlyAfterASuccessfulSeal(t *testing.T) {
	for name, form := range forms {
		t.Run(name, func(t *testing.T) {
			locks := open(t, serviceURL(t, "mem"))
			var sealed, worked int64
			work := func(_ context.Context, lock *pawl.Lock) error {
				worked = lock.Token()
				equal(t, sealed, worked)
				return nil
			}

			for _, outcome := range []error{io.EOF, context.Canceled, pawl.ErrLost, nil} {
				limited, cancel := context.WithCancel(ctx)
				defer cancel()
				store := storeFunc(func(ctx context.Context, lock pawl.GrantSource) error {
					sealed = lock.Grants()[0].Token
					switch outcome {
					case context.Canceled:
						cancel()
					case pawl.ErrLost:
						expect(t, pawltest.Lose(locks, "a"), nil)
					default:
						return outcome
					}
					receive(t, ctx.Done())
					return nil
				})

				expect(t, form(limited, locks, work, pawl.Seal(store)), outcome)
				equal(t, worked != 0, outcome == nil)
				equal(t, len(must(locks.Inspect(ctx, ""))), 0)
			}
		})
	}
}

func TestAPanickingStoreReleasesTheLock(t *testing.T) {
	locks := open(t, serviceURL(t, "mem"))
	defer func() {
		equal(t, recover(), "a faulty store")
		expect(t, errorOf(locks.TryLock(ctx, "a")), nil)
	}()
	locks.Lock(ctx, "a", pawl.Seal(storeFunc(func(context.Context, pawl.GrantSource) error { panic("a faulty store") })))
}

func TestNamesAreSealedInOrderAndOnlyIfTheJobIsDue(t *testing.T) {
	locks, sealed, want := open(t, serviceURL(t, "mem")), "", ""
	store := storeFunc(func(_ context.Context, lock pawl.GrantSource) error {
		sealed += lock.Grants()[0].Name
		return nil
	})
	job := func(context.Context, *pawl.Lock, pawl.Period) error { return nil }

	for must(locks.Once(ctx, "b", 24*time.Hour, job, pawl.Also("c", "a", "c"), pawl.Seal(store))) {
		want += "abc"
	}
	equal(t, want != "", true)
	equal(t, sealed, want)
}

func TestUnsuitableSealsAreRefusedBeforeTheWait(t *testing.T) {
	locks, d := open(t, serviceURL(t, "mem")), newDatabase(t, pawl.PostgreSQL)
	must(locks.Lock(ctx, "a"))
	ctx := within(t, patience)
	tx := must(d.pool.BeginTx(ctx, nil))
	expect(t, locks.Do(ctx, "a", doNothing, pawl.Seal(nil)), pawl.ErrInvalid)
	expect(t, locks.Do(ctx, "a", doNothing, pawl.Seal(pawl.SQL(d.dialect, tx))), pawl.ErrInvalid)
	expect(t, locks.Do(ctx, "a", doNothing, pawl.Seal(pawl.SQL(d.dialect, d.pool)), pawl.Shared()), pawl.ErrInvalid)

	connection := must(d.pool.Conn(ctx))
	defer connection.Close()
	pool := must(pgxpool.New(ctx, d.source))
	defer pool.Close()
	pooled := must(pool.Acquire(ctx))
	defer pooled.Release()
	for _, db := range []pawl.DB{pawl.SQL(d.dialect, connection), pawl.Pgx(pooled), pawl.Pgx(pooled.Conn())} {
		expectText(t, locks.Lead(ctx, "a", doNothing, pawl.Seal(db)), pawl.ErrInvalid, "pass a pool")
	}
}

func TestLeadCampaignsAgainIfASealCanHeal(t *testing.T) {
	for failure, heals := range map[error]bool{
		io.EOF:                                    true,
		&pawl.Error{Code: pawl.ErrStaleToken}:     true,
		&pawl.Error{Code: pawl.ErrWrongLock}:      false,
		&pawl.Error{Code: pawl.ErrNoToken}:        false,
		opaque{&pawl.Error{Code: pawl.ErrUnsafe}}: false,
	} {
		locks, log := openLogged(t, serviceURL(t, "mem"), nil)
		store := storeFunc(func(context.Context, pawl.GrantSource) (err error) {
			err, failure = failure, nil
			return err
		})
		equal(t, locks.Lead(ctx, "a", doNothing, pawl.Seal(store)) == nil, heals)
		equal(t, log.count("WARN .*campaign again") == 1, heals)
	}
}

func TestLeadEndsAfterThreeStaleSealsOfAHeldLock(t *testing.T) {
	// "s" is a stale seal, "l" a stale seal after a loss, and "t" a term.
	for _, steps := range []string{"sss", "slss", "stsss"} {
		locks, _ := openLogged(t, serviceURL(t, "mem"), nil)
		lose := func(context.Context, *pawl.Lock) error { return pawltest.Lose(locks, "a") }
		store := storeFunc(func(context.Context, pawl.GrantSource) error {
			if steps == "" {
				t.Fatal("Lead has campaigned again")
			}
			step := steps[0]
			steps = steps[1:]
			switch step {
			case 't':
				return nil
			case 'l':
				expect(t, pawltest.Lose(locks, "a"), nil)
			}
			return &pawl.Error{Code: pawl.ErrStaleToken}
		})
		expect(t, locks.Lead(ctx, "a", lose, pawl.Seal(store)), pawl.ErrStaleToken)
		equal(t, steps, "")
	}
}

func TestASealWarnsWhileTheCallerHoldsTheLastConnection(t *testing.T) {
	locks, log := openLogged(t, serviceURL(t, "mem"), nil)
	d := newDatabase(t, pawl.SQLite)
	store := pawl.SQL(d.dialect, d.pool)
	expect(t, store.Install(ctx), nil)
	d.pool.SetMaxOpenConns(1)
	tx := must(d.pool.BeginTx(t.Context(), nil))

	result := inBackground(func() error { return locks.Do(ctx, "a", doNothing, pawl.Seal(store)) })
	eventually(t, func() bool { return log.count("WARN .*before you begin a transaction") == 1 })
	expect(t, tx.Rollback(), nil)
	expect(t, receive(t, result), nil)
}

func TestASealRepeatsOnlyAStatementThatDidNotCommit(t *testing.T) {
	conflict := &pgconn.PgError{Code: "40001"}
	for _, entry := range []struct {
		failure       error
		failing, want string // "s" is the seal, and "p" its probe
	}{
		{conflict, "s", "ssssssssss"},
		{conflict, "p", "spppppppppp"},
		{&pq.Error{Code: "40001"}, "s", "ssssssssss"},
		{&mysql.MySQLError{Number: 1213, SQLState: [5]byte([]byte("40001"))}, "s", "ssssssssss"},
		{&pgconn.PgError{Code: "57P01", Message: "(40001)"}, "s", "s"},
		{errors.New("read tcp 127.0.0.1:40001: connection reset"), "s", "s"},
	} {
		sent := ""
		db := pawl.SQL(pawl.PostgreSQL, execFunc(func(statement string) error {
			sent += map[bool]string{false: "s", true: "p"}[strings.Contains(statement, "probe")]
			if strings.HasSuffix(sent, entry.failing) {
				return entry.failure
			}
			return nil
		}))
		expect(t, db.Seal(ctx, foreignGrant("a", 1)), entry.failure)
		equal(t, sent, entry.want)
	}
}

func TestASnapshotFromBeforeTheSealIsRefused(t *testing.T) {
	for _, dialect := range []pawl.Dialect{pawl.PostgreSQL, pawl.MySQL} {
		t.Run(string(dialect), func(t *testing.T) {
			locks, d := open(t, serviceURL(t, "mem")), newDatabase(t, dialect)
			store := pawl.SQL(dialect, d.pool)
			expect(t, store.Install(ctx), nil)
			must(d.pool.Exec("CREATE TABLE items (n int)"))

			for range 2 { // the snapshot has no fence, and then a lower one
				tx := must(d.pool.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead}))
				expect(t, tx.QueryRow("SELECT count(*) FROM items").Scan(new(int)), nil)
				lock := must(locks.Lock(ctx, "a", pawl.Seal(store)))
				expect(t, pawl.SQL(dialect, tx).Fence(ctx, lock), pawl.ErrInvalid)
				expect(t, tx.Rollback(), nil)

				expect(t, withSQL(t, d).transact(lock, "DELETE FROM items"), nil)
				expect(t, lock.Unlock(), nil)
			}
		})
	}
}

// testRequests runs more concurrent requests than the pool has connections.
func testRequests(t *testing.T, d database, l library) {
	locks := open(t, serviceURL(t, "mem"))
	must(d.pool.Exec("CREATE TABLE accounts (id int PRIMARY KEY, n int)"))
	must(d.pool.Exec("INSERT INTO accounts VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0)"))
	d.pool.SetMaxOpenConns(4)

	var results []<-chan error
	for i := range 20 {
		deposit := func(_ context.Context, lock *pawl.Lock) error {
			n := d.number(fmt.Sprint("SELECT n FROM accounts WHERE id = ", i%5))
			return l.transact(lock, fmt.Sprint("UPDATE accounts SET n = ", n+1, " WHERE id = ", i%5))
		}
		results = append(results, inBackground(func() error {
			return locks.Do(ctx, fmt.Sprint("account:", i%5), deposit, pawl.Seal(l.autocommit))
		}))
	}
	for _, result := range results {
		expect(t, receive(t, result), nil)
	}
	equal(t, d.number("SELECT sum(n) FROM accounts"), 20)
}

func TestGrantFromEnv(t *testing.T) {
	t.Setenv("PAWL_NAME", "")
	expectText(t, errorOf(pawl.GrantFromEnv()), pawl.ErrInvalid, "pawl run")

	for name, value := range map[string]string{
		"BACKEND": "redis", "NAME": "a", "TOKEN": "7", "NAME_2": "b", "TOKEN_2": "8", "NAME_3": "c",
	} {
		t.Setenv("PAWL_"+name, value)
	}
	equal(t, must(pawl.GrantFromEnv()), pawl.Grant{Name: "a", Token: 7, Backend: "redis"})
	equal(t, must(pawl.GrantFromEnv("a")).Token, 7)
	equal(t, must(pawl.GrantFromEnv("b")), pawl.Grant{Name: "b", Token: 8, Backend: "redis"})
	expect(t, errorOf(pawl.GrantFromEnv("c")), pawl.ErrNoToken)
	expectText(t, errorOf(pawl.GrantFromEnv("d")), pawl.ErrInvalid, "--also")
	expect(t, errorOf(pawl.GrantFromEnv("a", "b")), pawl.ErrInvalid)
}

func TestSetSealsARepeatedNameOnce(t *testing.T) {
	directory, seals := t.TempDir(), 0
	count := pawl.Seal(storeFunc(func(context.Context, pawl.GrantSource) error {
		seals++
		return nil
	}))
	repeated := pawl.Also(directory+"/a", directory+"/./a")
	expect(t, open(t, "file:").Do(ctx, directory+"/a", doNothing, repeated, count), nil)
	equal(t, seals, 1)
}

type execFunc func(statement string) error

func (f execFunc) ExecContext(_ context.Context, statement string, _ ...any) (sql.Result, error) {
	return nil, f(statement)
}
