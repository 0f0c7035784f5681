// These tests cover what the host adds to libpawl. They need no cgo and start no program, so they also
// run on other systems and CPUs.
package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/pawl"
	"example.com/pawl/internal/engine"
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

func expect(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Fatalf("got error %v, want %v", err, target)
	}
}

func await(t *testing.T, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(patience):
		t.Fatal("the channel stayed open")
	}
}

func serviceURL(t *testing.T, service string) string {
	switch service {
	case "mem":
		return pawltest.URL()
	case "file":
		if !engine.HasFiles {
			t.Skip("needs POSIX")
		}
		return "file:" + t.TempDir()
	case "leases":
		return serviceURL(t, "postgresql") + "?lease=on"
	}

	url := os.Getenv("PAWL_TEST_" + strings.ToUpper(service))
	if url == "" {
		t.Skipf("no %s server; run ./check bindings go", service)
	}
	return url
}

func open(t *testing.T, url string) *pawl.Client {
	client := must(pawl.Config{TTL: 2 * patience, Logger: slog.New(slog.DiscardHandler)}.Open(url))
	t.Cleanup(func() { client.Close() })
	return client
}

// uniqueName avoids the leases that an earlier run has left on the same servers.
func uniqueName() string { return fmt.Sprint("host-", time.Now().UnixNano()) }

var services = []string{"mem", "file", "redis", "redis_cluster", "redlock", "postgresql", "leases", "mysql", "etcd"}

func TestClientsTakeTurnsWithRisingTokens(t *testing.T) {
	for _, service := range services {
		t.Run(service, func(t *testing.T) {
			url, name := serviceURL(t, service), uniqueName()
			var holder sync.Mutex
			var lastToken int64
			turn := func(ctx context.Context, lock *pawl.Lock) error {
				if !holder.TryLock() {
					return errors.New("two holders overlap")
				}
				defer holder.Unlock()

				if lock.Token() <= lastToken {
					return fmt.Errorf("the token %d follows %d", lock.Token(), lastToken)
				}
				lastToken = lock.Token()
				return lock.Verify(ctx)
			}

			const clients, callers, rounds = 2, 3, 5
			results := make(chan error)
			for range clients {
				client := open(t, url)
				for range callers {
					go func() {
						for range rounds {
							results <- client.Do(ctx, name, turn, pawl.Wait(patience))
						}
					}()
				}
			}
			for range clients * callers * rounds {
				expect(t, <-results, nil)
			}
		})
	}
}

func TestFilesAreRefusedWhereTheyDoNotWork(t *testing.T) {
	directory, want := "C:/data", error(pawl.ErrUnsupported)
	if engine.HasFiles {
		directory, want = t.TempDir(), nil
	}

	client, err := pawl.Open("file:" + directory + "/locks")
	expect(t, err, want)
	if err == nil {
		client.Close()
	}

	grant := pawl.Grant{Name: "n", Token: 1, Backend: "mem"}
	expect(t, pawl.Files{}.Directory(directory).Seal(ctx, grant), want)
	expect(t, pawl.Files{}.Replace(ctx, grant, strings.NewReader("x"), directory+"/data"), want)
}

// stopEngine keeps all C code from running, until the result is called.
func stopEngine(t *testing.T) (resume func()) {
	stopped, resumed := make(chan struct{}), make(chan struct{})
	go engine.Call(func(*engine.Thread) {
		close(stopped)
		<-resumed
	})
	<-stopped

	resume = sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume)
	return resume
}

func TestSuspendEndsTheLockEvenIfTheEngineIsStuck(t *testing.T) {
	for _, isStuck := range []bool{false, true} {
		for reason, options := range map[pawl.Reason][]pawl.Option{
			pawl.ReasonExpired: nil,
			pawl.ReasonMaxHold: {pawl.MaxHold(patience)},
		} {
			client := open(t, serviceURL(t, "redis"))
			polled := must(client.Lock(ctx, uniqueName()+"-polled", options...))
			watched := must(client.Lock(ctx, uniqueName()+"-watched", options...))
			scoped := must(client.Lock(ctx, uniqueName()+"-scoped", options...))
			done, scope := watched.Done(), scoped.Context(ctx)

			resume := func() {}
			if isStuck {
				resume = stopEngine(t)
			}
			expect(t, polled.Err(), nil)
			engine.ClockShift.Add(int64(2 * patience))

			var loss *pawl.Error
			if !errors.As(polled.Err(), &loss) || loss.Reason != reason || polled.Remaining() != 0 {
				t.Fatalf("got %v with %v left, want the reason %s", polled.Err(), polled.Remaining(), reason)
			}
			await(t, done)
			await(t, scope.Done())
			expect(t, context.Cause(scope), pawl.ErrLost)

			// The server's clock has not moved, so only a release can free the lock in time.
			resume()
			expect(t, polled.Unlock(), pawl.ErrLost)
			must(client.Lock(ctx, polled.Name(), pawl.Wait(patience)))
		}
	}
}

type usage struct {
	engine.Usage
	goroutines, descriptors, heapBytes int
}

func measure() usage {
	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	descriptors, _ := os.ReadDir("/proc/self/fd")
	return usage{engine.CurrentUsage(), runtime.NumGoroutine(), len(descriptors), int(memory.HeapAlloc)}
}

func TestLocksAndClientsLeaveNothingBehind(t *testing.T) {
	clients, locksEach := 100, 100
	if os.Getenv("PAWL_TEST_SCALE") != "" {
		clients, locksEach = 1000, 1000
	}

	var urls []string
	for _, service := range services {
		if service != "file" || engine.HasFiles {
			urls = append(urls, serviceURL(t, service))
		}
	}
	busy := serviceURL(t, "redis")
	prefix := uniqueName()
	use := func(url string, locks int) {
		client := must(pawl.Config{TTL: 2 * patience}.Open(url))
		defer client.Close()

		const callers = 50
		results := make(chan error, callers)
		for caller := range min(callers, locks) {
			go func() {
				var err error
				for i := caller; i < locks && err == nil; i += callers {
					err = client.Do(ctx, fmt.Sprint(prefix, caller), func(context.Context, *pawl.Lock) error { return nil },
						pawl.Wait(patience))
				}
				results <- err
			}()
		}
		for range min(callers, locks) {
			expect(t, <-results, nil)
		}
	}
	run := func(clients int) {
		for i := range clients {
			use(busy, locksEach)
			if i%5 == 0 {
				use(urls[i/5%len(urls)], 1)
			}
		}
	}

	run(5 * len(urls))
	before := measure()
	run(clients)

	// A stack is added whenever more callers than ever are in the engine together.
	const slack = 4 << 20
	for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		after := measure()
		if after.IDs == 0 && after.Descriptors <= before.Descriptors &&
			after.goroutines <= before.goroutines && after.descriptors <= before.descriptors &&
			after.Bytes < before.Bytes+slack && after.heapBytes < before.heapBytes+slack {
			t.Logf("before %+v, after %+v", before, after)
			return
		} else if time.Since(start) > patience {
			t.Fatalf("before %+v, after %+v", before, after)
		}
	}
}
