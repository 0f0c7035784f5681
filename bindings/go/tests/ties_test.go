package tests

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"example.com/pawl"
)

// listTies returns the form and the two URLs of each line of bindings/common/ties.
func listTies(t *testing.T) (ties [][]string) {
	for _, line := range strings.Split(strings.TrimSpace(run(t, os.Getenv("PAWL_TIES"), t.TempDir())), "\n") {
		ties = append(ties, strings.Split(line, "\t"))
	}
	return ties
}

func testTies(t *testing.T, store pawl.Store) {
	// A new context keeps the binding from relying on its values.
	copying := storeFunc(func(_ context.Context, lock pawl.GrantSource) error {
		grant := lock.Grants()[0]
		return store.Seal(ctx, pawl.Grant{Name: grant.Name, Token: grant.Token, Backend: grant.Backend})
	})
	renaming := storeFunc(func(_ context.Context, lock pawl.GrantSource) error {
		grant := lock.Grants()[0]
		return store.Seal(ctx, foreignGrant("tenant:"+grant.Name, grant.Token))
	})
	deferring := storeFunc(func(_ context.Context, lock pawl.GrantSource) error {
		return <-inBackground(func() error { return copying(ctx, lock) })
	})
	other := storeFunc(func(context.Context, pawl.GrantSource) error { return nil })
	overlapping := storeFunc(func(_ context.Context, lock pawl.GrantSource) error {
		expect(t, open(t, "mem:").Do(ctx, "unrelated", doNothing, pawl.Seal(other)), nil)
		return copying(ctx, lock)
	})
	forms := map[string][]pawl.Store{
		"direct":       {store},
		"copied":       {copying},
		"renamed":      {renaming},
		"deferred":     {deferring},
		"overlapped":   {overlapping},
		"second-store": {other, store},
		"second-name":  {store},
	}

	for _, tie := range listTies(t) {
		form, first, second := tie[0], open(t, tie[1]), open(t, tie[2])
		name := "tie:" + strings.ReplaceAll(t.Name(), "/", ":") + ":" + form
		seal := func(locks *pawl.Client, own string) error {
			options := []pawl.Option{pawl.Seal(forms[form]...)}
			if form == "second-name" {
				options = append(options, pawl.Also(own+name))
			}
			return locks.Do(ctx, name, doNothing, options...)
		}

		expect(t, seal(first, "a"), nil)
		if err := seal(second, "b"); !errors.Is(err, pawl.ErrStaleToken) {
			t.Fatalf("got error %v for a tie in the form %s", err, form)
		}
		equal(t, must(first.TryLock(ctx, name)).Token(), must(second.TryLock(ctx, name)).Token())
	}
}

// A directory accepts a token again from the same acquisition, so each needs its own ID.
func TestTwoRunsOfOneProgramCannotBothSealADirectory(t *testing.T) {
	if url := os.Getenv("TIE_URL"); url != "" {
		err := open(t, url).Do(ctx, "a", doNothing, pawl.Seal(pawl.Files{}.Directory(".")))
		expect(t, err, map[string]error{"second": pawl.ErrStaleToken}[os.Getenv("TIE_TURN")])
		return
	}

	tie, directory := listTies(t)[0], t.TempDir()
	for i, turn := range []string{"first", "second"} {
		child := exec.Command(must(os.Executable()), "-test.run=^"+t.Name()+"$")
		child.Dir = directory
		child.Env = append(os.Environ(), "TIE_URL="+tie[1+i], "TIE_TURN="+turn,
			"GODEBUG=randautoseed=0", "GORACE=atexit_sleep_ms=0")
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("the %s run: %v\n%s", turn, err, output)
		}
	}
	expect(t, errorOf(os.Stat(directory+"/.pawl-fences")), nil)
}
