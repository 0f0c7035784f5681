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

func TestADirectoryRefusesAStaleToken(t *testing.T) {
	stale, current := twoHolders(t)
	directory := t.TempDir()
	draft, file := t.TempDir()+"/draft", directory+"/file"
	files := pawl.Files{Writer: "ana", Strict: true}

	expect(t, os.WriteFile(draft, []byte("new"), 0o644), nil)
	expect(t, files.Seal(ctx, current, directory), nil)
	expect(t, files.Replace(ctx, stale, draft, file), pawl.ErrStaleToken)
	expect(t, files.Replace(ctx, nil, draft, file), pawl.ErrInvalid)
	expect(t, files.Replace(ctx, current, draft, file), nil)

	expect(t, os.WriteFile(draft, []byte("again"), 0o644), nil)
	expect(t, files.Replace(ctx, current, draft, file), pawl.ErrStaleToken)
	equal(t, string(must(os.ReadFile(file))), "new")
}
