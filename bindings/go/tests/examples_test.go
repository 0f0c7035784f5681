package tests

import (
	"database/sql"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// setBalanceProgram precedes the README's function setBalance.
const setBalanceProgram = `package main

import ("context"; "database/sql"; "os"; "pawl"; _ "github.com/lib/pq")

func main() {
	locks, _ := pawl.Open(os.Args[1])
	db, _ := sql.Open("postgres", os.Args[2])
	if err := setBalance(context.Background(), locks, db, 42); err != nil {
		panic(err)
	}
}
`

func readmeBlock(language string, index int) string {
	blocks := regexp.MustCompile("(?s)```" + language + "\n(.*?)```")
	return string(blocks.FindAllSubmatch(must(os.ReadFile("../README.md")), -1)[index][1])
}

func TestReadmeWorksInAnEmptyProject(t *testing.T) {
	install := readmeBlock("sh", 0)
	program := strings.Replace(readmeBlock("go", 0), "file:", serviceURL(t, "file"), 1)
	t.Setenv("PAWL", must(filepath.Abs("../../..")))
	t.Setenv("PKG_CONFIG_PATH", "")
	t.Chdir(t.TempDir())

	expect(t, os.WriteFile("main.go", []byte(program), 0o600), nil)
	output := run(t, "bash", "-ec", "go mod init app\n"+install+"go mod tidy\ngo run .")
	equal(t, strings.Contains(output, "holding report with token"), true)
}

func TestReadmeFencesAWrite(t *testing.T) {
	url := serviceURL(t, "postgresql") + "?sslmode=disable"
	db := must(sql.Open("postgres", url))
	defer db.Close()
	must(db.Exec("CREATE TABLE accounts AS SELECT 7 AS id, 0 AS balance"))

	source := filepath.Join(t.TempDir(), "main.go")
	expect(t, os.WriteFile(source, []byte(setBalanceProgram+readmeBlock("go", 1)), 0o600), nil)
	run(t, "go", "run", source, serviceURL(t, "redis"), url)

	var balance int
	expect(t, db.QueryRow("SELECT balance FROM accounts").Scan(&balance), nil)
	equal(t, balance, 42)
}

func TestPaymentIsChargedOnce(t *testing.T) {
	payment := filepath.Join(t.TempDir(), "payment")
	run(t, "go", "build", "-o", payment, "../../../examples/payment.go")
	t.Chdir(t.TempDir())

	output := run(t, "sh", "-c", `"$@" & "$@" & "$@" & wait`, "sh",
		payment, serviceURL(t, "redis"), "dir:payments", "4711", "995")
	t.Log(output)
	equal(t, strings.Count(output, "charged 995"), 1)
	equal(t, strings.Count(output, "already paid"), 2)
}
