package pawl

// This file produces the statements and scripts of a fence, and recognizes their errors. It is a
// port of src/api/fence.c, which explains them, so that a fence needs no cgo.
// tests/parity_test.go requires the same results as libpawl's.

import (
	_ "embed"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	maxNameBytes = 512
	maxToken     = 1<<53 - 1
)

// In a clone, run the script "generate" to create this file.
//
//go:embed postgresql.sql
var postgresSchema string

const (
	createFence  = "CREATE TABLE IF NOT EXISTS pawl_fence (\n"
	fenceColumns = `
  previous BIGINT NOT NULL DEFAULT 0,
  is_local BOOLEAN NOT NULL DEFAULT 0,
  saw_server BOOLEAN NOT NULL DEFAULT 0,
  CONSTRAINT pawl_local_token CHECK (is_local = 0 OR saw_server = 0),
  CONSTRAINT pawl_stale_token CHECK (token >= previous)
)`
	probeName = "'this server ignores CHECK constraints, so pawl cannot fence it'"
)

var installSQL = templates{
	PostgreSQL: {postgresSchema},
	MySQL: {
		createFence + "  name VARBINARY(512) PRIMARY KEY,\n  token BIGINT NOT NULL," + fenceColumns +
			" ENGINE = InnoDB",
		"CREATE TABLE IF NOT EXISTS pawl_fence_uses (\n  name VARBINARY(512) PRIMARY KEY,\n" +
			"  uses BIGINT NOT NULL DEFAULT 0,\n  CONSTRAINT pawl_old_snapshot CHECK (uses >= 0)\n" +
			") ENGINE = InnoDB",
		"DELETE FROM pawl_fence WHERE name = " + probeName,
		"INSERT IGNORE INTO pawl_fence (name, token, previous) SELECT " + probeName + ", 1, 2",
		"INSERT INTO pawl_fence (name, token) SELECT name, 1 FROM pawl_fence WHERE name = " + probeName,
	},
	SQLite: {
		createFence + "  name TEXT PRIMARY KEY CHECK (typeof(name) = 'text'),\n" +
			"  token BIGINT CONSTRAINT pawl_bad_token CHECK (typeof(token) = 'integer')," + fenceColumns,
	},
}

func (d Dialect) canonical() (Dialect, error) {
	switch d {
	case PostgreSQL, MySQL, SQLite:
		return d, nil
	case "mariadb":
		return MySQL, nil
	}
	return "", newError(ErrInvalid, "the SQL dialect must be postgresql, mysql, mariadb or sqlite")
}

// InstallSQL returns the statements of [DB.Install], for a migration tool.
func InstallSQL(dialect Dialect) ([]string, error) {
	dialect, err := dialect.canonical()
	return slices.Clone(installSQL[dialect]), err
}

var scheme = regexp.MustCompile(`^[a-z0-9+.-]{0,31}$`)

func (g Grant) validate() error {
	switch {
	case strings.ContainsRune(g.Name, 0):
		return newError(ErrInvalid, "a lock name must not contain a NUL byte")
	case g.Name == "" || len(g.Name) > maxNameBytes || !utf8.ValidString(g.Name):
		return newError(ErrInvalid,
			fmt.Sprintf("a lock name must be 1 to %d bytes of UTF-8", maxNameBytes))
	case !scheme.MatchString(g.Service):
		return newError(ErrInvalid, "the service must be a URL scheme in lower case, such as redis")
	case g.Token == 0:
		return newError(ErrNoToken, "cannot fence with token 0; use a lock that has a fencing token")
	case g.Token < 0 || g.Token > maxToken:
		return newError(ErrBadToken,
			fmt.Sprintf("bad token %d: a token is between 1 and 2^53-1", g.Token))
	}
	return nil
}

func (g Grant) origin() string {
	switch g.Service {
	case "":
		return "unknown"
	case "file", "mem":
		return "local"
	}
	return "server"
}

const (
	postgresName = "pg_catalog.convert_from(pg_catalog.decode('{name}', 'hex'), 'UTF8')"

	insert = "INSERT INTO pawl_fence (name, token, is_local, saw_server) "
	update = "previous = token, token = {token}, is_local = {local}, " +
		"saw_server = saw_server OR {server}"

	checked     = "/*M! SET STATEMENT check_constraint_checks = 1 FOR */ "
	mysqlUpsert = checked + insert +
		"VALUES (X'{name}', {token}, {local}, {server}) ON DUPLICATE KEY UPDATE " + update
	sqliteUpsert = insert + "VALUES (CAST(X'{name}' AS TEXT), {token}, {local}, {server}) " +
		"ON CONFLICT (name) DO UPDATE SET " + update
)

// templates has the statements for each dialect.
type templates map[Dialect][]string

var fenceSQL = templates{
	PostgreSQL: {
		"SELECT CAST(pawl.fence(" + postgresName + ", {token}, {service}) AS pg_catalog.text)",
		"SELECT CAST(pawl.require_fence(" + postgresName + ") AS pg_catalog.text)",
	},
	MySQL: {
		"SAVEPOINT pawl_transaction",
		"RELEASE SAVEPOINT pawl_transaction",
		mysqlUpsert,
		"INSERT INTO pawl_fence_uses (name) VALUES (X'{name}') ON DUPLICATE KEY UPDATE uses = uses",
		"SELECT MAX(uses) INTO @pawl_uses FROM pawl_fence_uses WHERE name = X'{name}'",
		checked + "UPDATE pawl_fence_uses SET uses = IF(uses = @pawl_uses, uses + 1, -1) " +
			"WHERE name = X'{name}'",
	},
	SQLite: {sqliteUpsert},
}

var sealSQL = templates{
	PostgreSQL: {
		"SELECT CAST(pawl.seal(" + postgresName + ", {token}, {service}) AS pg_catalog.text)",
	},
	MySQL:  {mysqlUpsert},
	SQLite: {sqliteUpsert},
}

func (t templates) generate(dialect Dialect, grant Grant) (statements []string, err error) {
	if dialect, err = dialect.canonical(); err != nil {
		return nil, err
	}
	if err := grant.validate(); err != nil {
		return nil, err
	}

	service, local, server := "'"+grant.Service+"'", "0", "0"
	switch grant.origin() {
	case "local":
		local = "1"
	case "server":
		server = "1"
	default:
		service = "NULL"
	}

	values := strings.NewReplacer("{name}", fmt.Sprintf("%x", grant.Name),
		"{token}", fmt.Sprint(grant.Token), "{service}", service, "{local}", local, "{server}", server)
	for _, template := range t[dialect] {
		statements = append(statements, values.Replace(template))
	}
	return statements, nil
}

const luaPrelude = "do " +
	"local key = table.remove(KEYS) " +
	"local token, origin = string.match(table.remove(ARGV), '^(%d+) (%a+)$') " +
	"local fence = redis.call('HMGET', key, 'token', 'saw_server') " +
	"local function refuse(kind, reason) return redis.error_reply(" +
	"'ERR pawl: ' .. kind .. ' token ' .. token .. ': ' .. reason .. ' has raised ' .. key) end " +
	"if origin == 'local' and fence[2] then return refuse('local', 'the lock of a server') end " +
	"if tonumber(token) < tonumber(fence[1] or 0) then " +
	"return refuse('stale', 'a later holder, with token ' .. fence[1] .. ',') end " +
	"redis.call('HSET', key, 'token', token) " +
	"if origin == 'server' then redis.call('HSET', key, 'saw_server', 1) end " +
	"end "

// withPrelude keeps a shebang line first.
func withPrelude(script string) string {
	if !strings.HasPrefix(script, "#!") {
		return luaPrelude + script
	}
	shebang, body, _ := strings.Cut(script, "\n")
	return shebang + "\n" + luaPrelude + body
}

// fenceKey returns a key in the hash slot of the lock's name.
func (g Grant) fenceKey() string {
	if _, rest, _ := strings.Cut(g.Name, "{"); strings.Index(rest, "}") > 0 {
		return "pawl_fence::" + g.Name
	}
	return "pawl_fence:{" + g.Name + "}"
}

func (g Grant) fenceArgument() string {
	return fmt.Sprintf("%d %s", g.Token, g.origin())
}

const (
	noTransaction = "no transaction is open, so the fence would protect nothing; begin one, and " +
		"pass its connection instead of a pool"
	notInstalled = "the database has no pawl fence; call pawl's install function once"
	otherSlot    = "the script's keys and the lock's name are in different hash slots; give them " +
		"the same hash tag, such as {7}"
)

var refusals = []struct {
	pattern string
	code    Code
	message string // empty if the server's own message is complete
}{
	{"pawl: stale token ", ErrStaleToken, ""},
	{"pawl: local token ", ErrWrongLock, ""},
	{"pawl: bad token ", ErrBadToken, ""},
	{"pawl: unfenced write ", ErrNoToken, ""},
	{"pawl: no transaction ", ErrInvalid, ""},
	{"pawl: unsealed token ", ErrInvalid, ""},
	{"pawl: fence denied ", ErrDenied, ""},
	{"pawl_stale_token", ErrStaleToken,
		"stale token: a later holder of the lock has raised the fence; roll back"},
	{"pawl_local_token", ErrWrongLock,
		"local token: the lock of a server has raised the fence, but this lock is local; roll back, " +
			"and check the lock's URL"},
	{"pawl_old_snapshot", ErrInvalid,
		"the transaction has read before this fence, so it cannot see a later write under the lock; " +
			"roll back, and acquire and fence all locks before the first read, or use READ COMMITTED"},
	{"pawl_bad_token", ErrBadToken, "bad token: a token must be an integer"},
	{"pawl_transaction does not exist", ErrInvalid, noTransaction},
	{"schema \"pawl\" does not exist", ErrUnsafe, notInstalled},
	{"pawl_fence' doesn't exist", ErrUnsafe, notInstalled},
	{"pawl_fence_uses' doesn't exist", ErrUnsafe, notInstalled},
	{"no such table: pawl_fence", ErrUnsafe, notInstalled},
	{"hash to the same slot", ErrInvalid, otherSlot},
	{"map to the same key slot", ErrInvalid, otherSlot},
}

// classifyText returns nil if the text is not that of a refusal.
func classifyText(text string) error {
	for _, refusal := range refusals {
		start := strings.Index(text, refusal.pattern)
		if start < 0 {
			continue
		}
		if refusal.message != "" {
			return newError(refusal.code, refusal.message)
		}

		line, _, _ := strings.Cut(text[start+len("pawl: "):], "\n")
		return newError(refusal.code, line)
	}
	return nil
}
