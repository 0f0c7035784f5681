package tests

import (
	"database/sql"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func readmeBlock(language string, index int) string {
	blocks := regexp.MustCompile("(?s)```" + language + "\n(.*?)```")
	return string(blocks.FindAllSubmatch(must(os.ReadFile("../README.md")), -1)[index][1])
}

func TestReadmeWorksInAnEmptyProject(t *testing.T) {
	install := readmeBlock("sh", 0)
	program := strings.Replace(readmeBlock("go", 0), "file:", serviceURL(t, "file"), 1)
	t.Setenv("PAWL", must(filepath.Abs("../../..")))
	t.Chdir(t.TempDir())

	expect(t, os.WriteFile("main.go", []byte(program), 0o600), nil)
	output := run(t, "bash", "-ec", install)
	equal(t, strings.Contains(output, "holding report with token"), true)
}

func TestReadmeFencesAWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "shop.db")
	db := must(sql.Open("sqlite3", path))
	defer db.Close()

	program := strings.NewReplacer(`"file:"`, `"`+serviceURL(t, "file")+`"`, "shop.db", path).Replace(readmeBlock("go", 1))
	source := filepath.Join(t.TempDir(), "main.go")
	expect(t, os.WriteFile(source, []byte(program), 0o600), nil)
	run(t, "go", "run", source)

	var item string
	expect(t, db.QueryRow("SELECT item FROM orders").Scan(&item), nil)
	equal(t, item, "tea")
}

func TestReadmeLinesAreThoseOfTheFenceTests(t *testing.T) {
	calls := regexp.MustCompile("`(pawl[.][^`]*[.](?:Fence|Eval)[(].*)`")
	lines := calls.FindAllSubmatch(must(os.ReadFile("../README.md")), -1)
	equal(t, len(lines), 5)

	source := string(must(os.ReadFile("fence_test.go")))
	for _, line := range lines {
		if !strings.Contains(source, "return "+string(line[1])) {
			t.Errorf("no test runs %s", line[1])
		}
	}
}

func TestReadmeTestPasses(t *testing.T) {
	const header = `package app; import ("context"; "errors"; "testing"; "example.com/pawl"; "example.com/pawl/pawltest";
		"gorm.io/driver/sqlite"; "gorm.io/gorm"); type Account struct{ ID string; Balance int };`
	source := filepath.Join(t.TempDir(), "app_test.go")
	expect(t, os.WriteFile(source, []byte(header+readmeBlock("go", 2)+readmeBlock("go", 3)+readmeBlock("go", 4)), 0o600), nil)
	output := run(t, "go", "test", "-v", "-count=2", "-vet=off", source)
	equal(t, strings.Contains(output, "--- PASS: TestFailures"), true)
	equal(t, strings.Contains(output, "--- PASS: TestDeposit"), true)
	equal(t, strings.Contains(output, "WARN pawl: lock lost logger=pawl name=orders"), true)
}
