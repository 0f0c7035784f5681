package tests

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/pawl"
	_ "example.com/pawl/mysql"
	"example.com/pawl/pawltest"
)

const patience = time.Minute

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

// expect requires that err matches target, which may be nil.
func expect(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Fatalf("got error %v, want %v", err, target)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for start := time.Now(); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > patience {
			t.Fatal("the condition never became true")
		}
	}
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(patience):
		t.Fatal("nothing was received")
	}
	return value
}

// inBackground returns a channel that receives the function's result.
func inBackground(function func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- function() }()
	return result
}

func details(err error) (failure *pawl.Error) {
	errors.As(err, &failure)
	return failure
}

func within(t *testing.T, timeout time.Duration) context.Context {
	limited, cancel := context.WithTimeout(ctx, timeout)
	t.Cleanup(cancel)
	return limited
}

func serviceURL(t *testing.T, service string) string {
	switch service {
	case "file":
		return service + ":" + t.TempDir()
	case "mem":
		return pawltest.URL()
	}

	url := os.Getenv("PAWL_TEST_" + strings.ToUpper(service))
	if url == "" {
		t.Skipf("no %s server; run ./check bindings go", service)
	}
	return url
}

func open(t *testing.T, url string) *pawl.Client {
	client := must(pawl.Config{Label: "go test", Logger: slog.New(slog.DiscardHandler)}.Open(url))
	t.Cleanup(func() { client.Close() })
	return client
}

func onEachBackend(t *testing.T, test func(t *testing.T, url string), except ...string) {
	for _, backend := range []string{"mem", "file", "redis", "redlock", "postgresql", "etcd"} {
		if !slices.Contains(except, backend) {
			t.Run(backend, func(t *testing.T) { test(t, serviceURL(t, backend)) })
		}
	}
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	output, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, args, err, output)
	}
	return string(output)
}
