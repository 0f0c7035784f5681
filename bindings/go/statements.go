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

// The script "generate" writes these files.
var (
	//go:embed postgresql.sql
	postgresSchema string
	//go:embed mysql.sql
	mysqlSchema string
)

var installSQL = templates{
	PostgreSQL: {postgresSchema},
	MySQL:      strings.Split(strings.TrimSuffix(mysqlSchema, ";\n"), ";\n"),
	SQLite: {`CREATE TABLE IF NOT EXISTS pawl_fence (
  name TEXT NOT NULL PRIMARY KEY,
  token BIGINT NOT NULL,
  backend TEXT,
  used_at BIGINT
)`, "CREATE TABLE IF NOT EXISTS pawl_schema AS SELECT CAST(2 AS INT) AS revision, CAST(1 AS INT) AS oldest_client"},
}

// The revisions of src/base/revision.h. The embedded scripts state their own.
var (
	postgresRevision = regexp.MustCompile(`Installs revision (\d+)`).FindStringSubmatch(postgresSchema)[1]
	mysqlRevision    = regexp.MustCompile(`MAX\(revision\) >= (\d+)`).FindStringSubmatch(mysqlSchema)[1]
	sqliteRevision   = "2"
)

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

var scheme = regexp.MustCompile(`^[a-z0-9+.-]{1,31}$`)

func (g Grant) validate() error {
	switch {
	case g.shared:
		return errShared
	case strings.ContainsRune(g.Name, 0):
		return newError(ErrInvalid, "a lock name must not contain a NUL byte")
	case g.Name == "" || len(g.Name) > maxNameBytes || !utf8.ValidString(g.Name):
		return newError(ErrInvalid,
			fmt.Sprintf("a lock name must be 1 to %d bytes of UTF-8", maxNameBytes))
	case !scheme.MatchString(g.Backend):
		return newError(ErrInvalid, "a grant must name its lock's backend: a URL scheme in lower case, "+
			`such as "redis", or "unknown" for a token from elsewhere`)
	case g.Token == 0:
		return newError(ErrNoToken, "cannot fence with token 0; use a lock that has a fencing token")
	case g.Token < 0 || g.Token > maxToken:
		return newError(ErrBadToken,
			fmt.Sprintf("bad token %d: a token is between 1 and 2^53-1", g.Token))
	}
	return nil
}

const (
	probe          = " /* probe */"
	postgresName   = "pg_catalog.convert_from(pg_catalog.decode('{name}', 'hex'), 'UTF8')"
	setBackend     = "backend = COALESCE({backend}, backend)"
	sqliteName     = "CAST(X'{name}' AS TEXT)"
	sqliteIsIntact = "name IS NULL OR typeof(token) = 'integer'"
	sqliteProbe    = "PRAGMA temp.synchronous = OFF" + probe
)

func sqlRefusals(fail func(marker string) string, isIntact, token, backend string) string {
	return "CASE WHEN (" + isIntact + ") IS NOT TRUE THEN " + fail("wrong_table") +
		" WHEN {backend} IN ('file', 'mem') AND " + backend + " NOT IN ('file', 'mem') THEN " + fail("local_token") +
		" WHEN " + token + " > {token} AND " + backend + " <> {backend} THEN " + fail("other_backend") +
		" WHEN " + token + " > {token} THEN " + fail("stale_token")
}

func sqlSeal(fail func(marker string) string, isIntact string) string {
	return sqlRefusals(fail, isIntact, "token", "backend") +
		" WHEN token = {token} AND {strict} THEN " + fail("equal_token") + " ELSE {token} END"
}

func sqlCheck(fail func(marker string) string, isIntact, token, backend string) string {
	return sqlRefusals(fail, isIntact, token, backend) +
		" WHEN " + token + " = {token} THEN {token} ELSE " + fail("unsealed_token") + " END"
}

func sqlServes(fail func(marker string) string, revision string) string {
	return "(SELECT CASE WHEN MAX(revision) < " + revision + " THEN " + fail("outdated_schema") +
		" WHEN MAX(oldest_client) > " + revision + " THEN " + fail("outdated_client") +
		" ELSE TRUE END FROM pawl_schema)"
}

var (
	postgresServes = " FROM pawl.require_revision(" + postgresRevision + ")"
	mysqlServes    = sqlServes(mysqlReadFail, mysqlRevision)
)

func postgresCall(call string) string { return "SELECT CAST(pawl." + call + " AS pg_catalog.text)" }

func mysqlFailOn(marker, column string) string {
	return "~0 + LENGTH(COALESCE('pawl_' '" + marker + "', " + column + "))"
}

func mysqlFail(marker string) string { return mysqlFailOn(marker, "name") }

func mysqlReadFail(marker string) string { return mysqlFailOn(marker, "COUNT(*)") }

func mysqlRead(value string) string {
	return "SELECT " + value + " INTO @pawl_token FROM pawl_fence WHERE name = X'{name}'"
}

func sqliteFailOn(marker, column string) string {
	return "json_extract('0', coalesce('pawl_' || '" + marker + "', " + column + "))"
}

func sqliteFail(marker string) string { return sqliteFailOn(marker, "name") }

func sqliteReadFail(marker string) string { return sqliteFailOn(marker, "COUNT(*)") }

func sqliteUpsert(token string) string {
	return "INSERT INTO pawl_fence (name, token, backend, used_at) VALUES (" + sqliteName + ", " + token +
		", {backend}, CASE WHEN " + sqlServes(sqliteReadFail, sqliteRevision) + " THEN unixepoch() END)" +
		" ON CONFLICT (name) DO UPDATE SET used_at = excluded.used_at"
}

// templates has the statements for each dialect.
type templates map[Dialect][]string

var fenceSQL = templates{
	PostgreSQL: {
		postgresCall("fence("+postgresName+", {token}, {backend})") + postgresServes,
		postgresCall("require_fence("+postgresName+")") + probe,
	},
	MySQL: {
		mysqlRead(sqlCheck(mysqlReadFail, "COUNT(*) <= 1", "MAX(token)", "MAX(backend)")) + " LOCK IN SHARE MODE",
		"SAVEPOINT pawl_transaction" + probe,
		"RELEASE SAVEPOINT pawl_transaction" + probe,
		mysqlRead("CASE WHEN (SELECT engine FROM information_schema.tables " +
			"WHERE table_schema = DATABASE() AND table_name = 'pawl_fence') " +
			"IN ('MyISAM', 'Aria', 'MEMORY') THEN " + mysqlReadFail("wrong_table") +
			" WHEN " + mysqlServes + " AND MAX(token) = {token} THEN {token} ELSE " + mysqlReadFail("old_snapshot") + " END"),
	},
	SQLite: {
		sqliteUpsert("(SELECT " + sqlCheck(sqliteFail, sqliteIsIntact, "token", "backend") +
			" FROM (SELECT 1) LEFT JOIN pawl_fence ON name = " + sqliteName + ")"),
	},
}

var sealSQL = templates{
	PostgreSQL: {
		postgresCall("seal("+postgresName+", {token}, {backend}, {strict})") + postgresServes,
		postgresCall("require_commit()") + probe,
	},
	MySQL: {
		"INSERT INTO pawl_fence (pawl_fence.name, pawl_fence.token, pawl_fence.backend, pawl_fence.used_at) " +
			"VALUES (X'{name}', {token}, {backend}, CASE WHEN name = X'{name}' AND token = {token} " +
			"AND " + mysqlServes + " THEN UNIX_TIMESTAMP() ELSE " + mysqlFail("wrong_table") + " END) " +
			"ON DUPLICATE KEY UPDATE used_at = UNIX_TIMESTAMP(), " +
			"token = " + sqlSeal(mysqlFail, "name = X'{name}' AND token IS NOT NULL") + ", " + setBackend,
		"SET TRANSACTION READ WRITE" + probe,
	},
	SQLite: {
		sqliteUpsert("{token}") + ", token = " + sqlSeal(sqliteFail, sqliteIsIntact) + ", " + setBackend,
		sqliteProbe,
	},
}

// run passes the statements for each of the lock's names to exec, until one fails.
func (t templates) run(dialect Dialect, lock GrantSource, exec func(statement string) error) error {
	dialect, err := dialect.canonical()
	if err != nil {
		return err
	}

	return forEachGrant(lock, func(grant Grant) error {
		values := grant.sqlValues()
		for _, template := range t[dialect] {
			if err := exec(values.Replace(template)); err != nil {
				return Classify(err)
			}
		}
		return nil
	})
}

func (g Grant) sqlValues() *strings.Replacer {
	backend, strict := "NULL", "FALSE"
	if g.Backend != UnknownBackend {
		backend = "'" + g.Backend + "'"
	}
	if g.isStrict() {
		strict = "TRUE"
	}
	return strings.NewReplacer("{name}", fmt.Sprintf("%x", g.Name), "{token}", fmt.Sprint(g.Token),
		"{backend}", backend, "{strict}", strict)
}

const luaRefusals = "local key = table.remove(KEYS) " +
	"local token, backend = string.match(table.remove(ARGV), '^(%d+) (.*)$') " +
	"local current, origin = unpack(redis.call('HMGET', key, 'token', 'backend')) " +
	"current = current or redis.call('EXISTS', key) == 0 and '0' or '' " +
	"if not string.find(current, '^%d+$') then return redis.error_reply(" +
	"'ERR pawl: ' .. 'damaged fence ' .. key .. ': set its field token to the latest one') end " +
	"local is_local = {file = true, mem = true} " +
	"local function refuse(kind, reason) return redis.error_reply(" +
	"'ERR pawl: ' .. kind .. ' token ' .. token .. ': ' .. reason) end " +
	"if is_local[backend] and origin and not is_local[origin] then " +
	"return refuse('local', 'a ' .. origin .. ' lock has raised the fence; use the URL of that " +
	"service or, in a development database, delete the key ' .. key) end " +
	"if tonumber(token) < tonumber(current) then " +
	"local raiser = origin and backend ~= '' and backend ~= origin " +
	"and 'another lock service (' .. origin .. ')' or 'a later holder' " +
	"return refuse('stale', raiser .. ' has raised the fence to ' .. current .. '; " +
	advance + " --to ' .. current) end "

const luaPrelude = "do " + luaRefusals +
	"if token ~= current then return refuse('unsealed', '" + unsealedAdvice + "') end end "

func (g Grant) sealScript() string {
	script := "do " + luaRefusals
	if g.isStrict() {
		script += "if token == current then return refuse('stale', '" + tieAdvice + "') end "
	}
	return script + "local has_time, time = pcall(redis.call, 'TIME') " +
		"redis.call('HSET', key, 'token', token, 'at', has_time and time[1] or '') " +
		"if backend ~= '' then redis.call('HSET', key, 'backend', backend) end " +
		"end return 1"
}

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
	if g.Backend == UnknownBackend {
		g.Backend = ""
	}
	return fmt.Sprintf("%d %s", g.Token, g.Backend)
}

const (
	noTransaction = "no transaction is open, so the fence would protect nothing; begin one, and " +
		"pass its connection instead of a pool"
	openTransaction = "a transaction is open, so a rollback would undo the seal; acquire the lock " +
		"before you begin a transaction, and seal in autocommit mode"
	oldSnapshot = "the transaction has read before the seal, so it can miss the previous holder's " +
		"writes; roll back, and acquire all locks before you begin"
	unsealedAdvice = "name this store in the seal option of the lock (seal=, withSeal, pawl.Seal or " +
		"--seal); if the fence was removed, acquire the lock again"
	tieAdvice = "this token has already sealed the store, so two servers issued it, or the lock " +
		"names the store twice; acquire the lock again"
	advance = "if new holders are refused too, as after a failover or a move to a new service, " +
		"run pawl token advance URL"
	wrongTable = "the table pawl_fence has the wrong columns, key or engine; create it with pawl's " +
		"install function, and keep schema tools away from it"
	notInstalled = "the database has no pawl fence; call pawl's install function once"
	outdated     = "the schema is older than this version of pawl; to upgrade it, run pawl init URL, " +
		"or call your binding's install"
	otherSlot = "the script's keys and the lock's name are in different hash slots; give them " +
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
	{"pawl: open transaction", ErrInvalid, openTransaction},
	{"pawl: schema revision ", ErrUnsafe, ""},
	{"pawl: damaged fence ", ErrUnsafe, ""},
	{"pawl_outdated_client", ErrUnsafe, "the schema no longer serves this version of pawl; upgrade pawl"},
	{"pawl_outdated_schema", ErrUnsafe, outdated},
	{"pawl_stale_token", ErrStaleToken,
		"stale token: a later holder of the lock has raised the fence, so roll back; " + advance},
	{"pawl_other_backend", ErrStaleToken,
		"stale token: another lock service has raised the fence, so roll back; " + advance},
	{"pawl_equal_token", ErrStaleToken, "stale token: " + tieAdvice},
	{"pawl_unsealed_token", ErrInvalid, "unsealed token: " + unsealedAdvice},
	{"pawl_local_token", ErrWrongLock,
		"local token: the lock of a server has raised the fence, but this lock is local; use the URL " +
			"of that server or, in a development database, run DELETE FROM pawl_fence"},
	{"pawl_old_snapshot", ErrInvalid, oldSnapshot},
	{"last read in table 'pawl_fence'", ErrInvalid, oldSnapshot},
	{"pawl_wrong_table", ErrUnsafe, wrongTable},
	{"Unknown column 'pawl_fence.", ErrUnsafe, wrongTable},
	{"pawl_fence has no column", ErrUnsafe, wrongTable},
	{"be changed while a transaction is in progress", ErrInvalid, openTransaction},
	{"may not be changed inside a transaction", ErrInvalid, openTransaction},
	{"pawl_transaction does not exist", ErrInvalid, noTransaction},
	{"schema \"pawl\" does not exist", ErrUnsafe, notInstalled},
	{"pawl_fence' doesn't exist", ErrUnsafe, notInstalled},
	{`Table "PAWL_FENCE" not found`, ErrUnsafe, notInstalled},
	{"no such table: pawl_fence", ErrUnsafe, notInstalled},
	{"pawl.require_revision(integer)", ErrUnsafe, outdated},
	{"pawl_schema' doesn't exist", ErrUnsafe, outdated},
	{"no such table: pawl_schema", ErrUnsafe, outdated},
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
		return newError(refusal.code, printable(line))
	}
	return nil
}
