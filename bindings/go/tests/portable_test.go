package tests

import (
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// exportedAPI returns the exported declarations of the package, as the environment compiles it.
func exportedAPI(t *testing.T) (lines []string) {
	const path = "example.com/pawl"
	compiled := strings.TrimSpace(run(t, "go", "list", "-export", "-f", "{{.Export}}", path))
	lookup := func(string) (io.ReadCloser, error) { return os.Open(compiled) }
	scope := must(importer.ForCompiler(token.NewFileSet(), "gc", lookup).Import(path)).Scope()

	for _, name := range slices.DeleteFunc(scope.Names(), func(n string) bool { return !token.IsExported(n) }) {
		object := scope.Lookup(name)
		lines = append(lines, name+" "+object.Type().String())
		for method := range types.NewMethodSet(types.NewPointer(object.Type())).Methods() {
			if method.Obj().Exported() {
				lines = append(lines, method.Obj().String())
			}
		}
	}
	return lines
}

func TestOnlyOpenIsMissingWithoutCgo(t *testing.T) {
	opens := regexp.MustCompile(`^Open|\.Open\(`)
	complete := strings.Join(slices.DeleteFunc(exportedAPI(t), opens.MatchString), "\n")
	equal(t, strings.Contains(complete, "Lock).Unlock() error"), true)

	t.Setenv("GOFLAGS", "")
	t.Setenv("CGO_ENABLED", "0")
	equal(t, strings.Join(exportedAPI(t), "\n"), complete)
	t.Setenv("GOOS", "windows")
	equal(t, strings.Join(exportedAPI(t), "\n"), complete)
}

func TestWithoutCgoTheFenceWorks(t *testing.T) {
	t.Setenv("GOFLAGS", "-buildvcs=false")
	t.Setenv("CGO_ENABLED", "0")
	output := run(t, os.Getenv("PAWL_BIN"), "run", "-u", serviceURL(t, "file"), "a", "--",
		"go", "run", "./nocgo", newDatabase(t, "postgresql").source)

	equal(t, strings.Contains(output, "current: <nil>\nearlier: pawl: lock \"a\": stale token"), true)
}
