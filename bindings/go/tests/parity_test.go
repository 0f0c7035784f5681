package tests

// The fence is written in Go, so that it needs no cgo. These tests keep it equal to libpawl's.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"example.com/pawl"
	"example.com/pawl/tests/libpawl"
)

// sealAs seals as if the service had issued another grant.
func sealAs(other pawl.Grant, store pawl.Store) pawl.Option {
	return pawl.Seal(storeFunc(func(ctx context.Context, lock pawl.GrantSource) error {
		grant := lock.Grants()[0]
		grant.Name, grant.Token, grant.Backend = other.Name, other.Token, other.Backend
		return store.Seal(ctx, grant)
	}))
}

// outcome makes the results of both implementations comparable.
func outcome(texts []string, err error) string {
	if failure := (*pawl.Error)(nil); errors.As(err, &failure) {
		return fmt.Sprintf("error %d: %s", failure.Code, failure.Message)
	}
	return fmt.Sprintf("%q", texts)
}

func variousGrants() (grants []pawl.Grant) {
	for _, name := range slices.Concat(oddNames, []string{
		"", "\xff", "\xed\xa0\x80", "\ufffd", strings.Repeat("a", 512), strings.Repeat("a", 513),
		"{token}", "a{b}c", "{}", "{}{a}", "}{a}", "a{", "a}", "{{}}",
	}) {
		for _, token := range []int64{-1, 0, 1, 1<<53 - 1, 1 << 53} {
			for _, backend := range []string{
				"", pawl.UnknownBackend, "file", "mem", "redis", "a+b-c.1", "Redis", "'", "a\n",
				strings.Repeat("s", 31), strings.Repeat("s", 32),
			} {
				grants = append(grants, pawl.Grant{Name: name, Token: token, Backend: backend})
			}
		}
	}
	return grants
}

type execFunc func(statement string) error

func (f execFunc) ExecContext(_ context.Context, statement string, _ ...any) (sql.Result, error) {
	return nil, f(statement)
}

func strictSeal(t *testing.T, store pawl.Store) storeFunc {
	locks := open(t, serviceURL(t, "mem"))
	return func(ctx context.Context, lock pawl.GrantSource) error {
		return locks.Do(ctx, "a", doNothing, sealAs(lock.Grants()[0], store))
	}
}

func TestStatementsAreThoseOfLibpawl(t *testing.T) {
	var sent []string
	var function string
	record := execFunc(func(statement string) error {
		if function == "fence" && strings.HasPrefix(statement, "PRAGMA") { // the test for a transaction
			return errors.New("Safety level may not be changed inside a transaction")
		}
		sent = append(sent, statement)
		return nil
	})

	for _, dialect := range append([]pawl.Dialect{"mariadb", "oracle", ""}, allDialects...) {
		db := pawl.SQL(dialect, record)
		methods := map[string]func(context.Context, pawl.GrantSource) error{
			"fence": db.Fence, "seal": db.Seal, "strict seal": strictSeal(t, db),
		}
		for _, grant := range variousGrants() {
			for function = range methods {
				sent = nil
				err := methods[function](ctx, grant)
				equal(t, outcome(sent, err), outcome(libpawl.Call(function, string(dialect), grant)))
			}
		}
	}
}

func TestScriptsAreThoseOfLibpawl(t *testing.T) {
	var sent []string
	record := pawl.Redis(func(_ context.Context, script string, keys []string, args ...any) (any, error) {
		sent = []string{script, keys[0], args[0].(string)}
		return 1, nil
	})

	for function, seal := range map[string]storeFunc{"lua seal": record.Seal, "strict lua seal": strictSeal(t, record)} {
		for _, grant := range variousGrants() {
			err := seal(ctx, grant)
			equal(t, outcome(sent, err), outcome(libpawl.Call(function, "", grant)))
		}
	}

	for _, script := range []string{"", "return 1\n", "#!lua", "#!lua name=a\n\nreturn '%s'", " #!"} {
		for _, grant := range variousGrants() {
			_, err := record.Eval(ctx, grant, script, nil)
			equal(t, outcome(sent, err), outcome(libpawl.Call("lua", script, grant)))
		}
	}
}

func TestInstallSQLIsThatOfLibpawl(t *testing.T) {
	for _, dialect := range allDialects {
		statements := must(libpawl.Call("install", string(dialect), pawl.Grant{}))
		equal(t, slices.Equal(must(pawl.InstallSQL(dialect)), statements), true)
	}
}

// Every string in libpawl's source is tried, so that a new pattern cannot be missed.
func TestRefusalsAreThoseOfLibpawl(t *testing.T) {
	source := string(must(os.ReadFile("../../../src/api/fence.c")))
	literals := regexp.MustCompile(`"(\\.|[^"\\\n])*"`).FindAllString(source, -1)
	equal(t, slices.Contains(literals, `"pawl_stale_token"`), true)

	for _, literal := range literals {
		pattern, _ := strconv.Unquote(literal)
		for _, ending := range []string{"", "7\nCONTEXT: a", " pawl_local_token", "\x1b\r\u009b\u202e\u2028\xff\ufffdé"} {
			text := "ERROR: " + pattern + ending
			equal(t, outcome(nil, pawl.Classify(errors.New(text))),
				outcome(libpawl.Call("classify", text, pawl.Grant{})))
		}
	}
}

func TestCodesAreThoseOfLibpawl(t *testing.T) {
	for code := 1; code < 200; code++ {
		if text := libpawl.Strerror(code); text != "deadlock" { // Go names no enclosing lock
			equal(t, pawl.Code(code).Error(), "pawl: "+text)
		}
	}
}
