package pawl

// This file gets the statements and scripts of a fence from libpawl; see pawl_fence.h.

import (
	"strings"

	"example.com/pawl/internal/engine"
)

// probe is PAWL_PROBE.
const probe = " /* probe */"

const (
	noTransaction = "no transaction is open, so the fence would protect nothing; begin one, and " +
		"pass its connection instead of a pool"
	openTransaction = "a transaction is open, so a rollback would undo the seal; acquire the lock " +
		"before you begin a transaction, and seal in autocommit mode"
)

func callForTexts(function func(t *engine.Thread) int32) ([]string, error) {
	result, err := call(function)
	return result.Texts, err
}

// InstallSQL returns the statements of [DB.Install], for a migration tool.
func InstallSQL(dialect Dialect) ([]string, error) {
	return callForTexts(func(t *engine.Thread) int32 { return t.Xgo_install_sql(t.Text(string(dialect)), t.Error) })
}

func (g Grant) fenceSQL(dialect Dialect) ([]string, error) {
	return callForTexts(func(t *engine.Thread) int32 {
		return t.Xgo_fence_sql(t.Text(string(dialect)), t.Text(g.Name), g.Token, t.Text(g.Backend), t.Error)
	})
}

func (g Grant) sealSQL(dialect Dialect) ([]string, error) {
	isStrict := engine.Bool(g.isStrict())
	return callForTexts(func(t *engine.Thread) int32 {
		return t.Xgo_seal_sql(t.Text(string(dialect)), t.Text(g.Name), g.Token, t.Text(g.Backend), isStrict, t.Error)
	})
}

// fenceLua returns the wrapped script, and the key and the argument to append.
func (g Grant) fenceLua(script string) ([]string, error) {
	return callForTexts(func(t *engine.Thread) int32 {
		return t.Xgo_fence_lua(t.Text(script), t.Text(g.Name), g.Token, t.Text(g.Backend), t.Error)
	})
}

// sealLua returns the script, with its only key and argument.
func (g Grant) sealLua() ([]string, error) {
	isStrict := engine.Bool(g.isStrict())
	return callForTexts(func(t *engine.Thread) int32 {
		return t.Xgo_seal_lua(t.Text(g.Name), g.Token, t.Text(g.Backend), isStrict, t.Error)
	})
}

// validate refuses a grant that no fence would accept.
func (g Grant) validate() error {
	if g.shared {
		return errShared
	}
	_, err := g.sealLua()
	return err
}

func newSealID() (id int64) {
	engine.Call(func(t *engine.Thread) { id = t.Xpawl_new_seal_id() })
	return id
}

// classifyText returns nil if the text is not that of a refusal.
func classifyText(text string) error {
	text = strings.ReplaceAll(text, "\x00", "?")
	_, err := call(func(t *engine.Thread) int32 { return t.Xpawl_fence_classify(t.Text(text), t.Error) })
	return err
}

// run passes the statements for each of the lock's names to exec, until one fails.
func (db DB) run(
	lock GrantSource, statementsOf func(Grant, Dialect) ([]string, error), exec func(statement string) error,
) error {
	return forEachGrant(lock, func(grant Grant) error {
		statements, err := statementsOf(grant, db.dialect)
		for i := 0; err == nil && i < len(statements); i++ {
			err = Classify(exec(statements[i]))
		}
		return err
	})
}
