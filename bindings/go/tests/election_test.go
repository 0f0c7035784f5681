package tests

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/pawl"
	"example.com/pawl/pawltest"
)

// leadUntilCancelled returns work that sends its lock at the start of each term.
func leadUntilCancelled(terms chan<- *pawl.Lock) pawl.Work {
	return func(ctx context.Context, lock *pawl.Lock) error {
		terms <- lock
		<-ctx.Done()
		return ctx.Err()
	}
}

// watchLabels sends the label of each leader, and "" for none.
func watchLabels(ctx context.Context, locks *pawl.Client) (<-chan string, <-chan error) {
	labels := make(chan string, 1000)
	return labels, inBackground(func() error {
		return locks.WatchLeader(ctx, "leader", 10*time.Millisecond, func(leader *pawl.Entry) {
			if leader == nil {
				leader = new(pawl.Entry)
			}
			labels <- leader.Label
		})
	})
}

func TestFollowerSeesTheLeader(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		leader, follower := open(t, url), open(t, url)
		labels, watchResult := watchLabels(ctx, follower)
		equal(t, receive(t, labels), "")

		done := errors.New("done")
		expect(t, leader.Lead(ctx, "leader", func(context.Context, *pawl.Lock) error {
			equal(t, must(follower.Leader(ctx, "leader")).Label, "web1:80")
			for receive(t, labels) != "web1:80" {
			}
			return done
		}, pawl.Label("web1:80")), done)

		for receive(t, labels) != "" {
		}
		follower.Close()
		expect(t, receive(t, watchResult), pawl.ErrClosed)
	})
}

func TestLeadSurvivesALossAndAnOutage(t *testing.T) {
	for _, end := range []error{context.Canceled, pawl.ErrClosed} {
		locks, log := openLogged(t, serviceURL(t, "mem"), nil)
		campaign, cancel := context.WithCancel(ctx)
		defer cancel()

		expect(t, pawltest.SetReachable(locks, false), nil)
		terms := make(chan *pawl.Lock, 10)
		result := inBackground(func() error { return locks.Lead(campaign, "leader", leadUntilCancelled(terms), pawl.Label("me")) })
		labels, watchResult := watchLabels(campaign, locks)
		log.await(t, "WARN .*campaign again.* name=leader")
		log.await(t, "WARN .*cannot read the leader")
		expect(t, pawltest.SetReachable(locks, true), nil)

		first := receive(t, terms)
		for receive(t, labels) != "me" {
		}
		expect(t, pawltest.Lose(locks, "leader"), nil)
		second := receive(t, terms)
		equal(t, second.Token() > first.Token(), true)

		if end == pawl.ErrClosed {
			locks.Close()
		} else {
			cancel()
		}
		expect(t, receive(t, result), end)
		expect(t, receive(t, watchResult), end)
		equal(t, second.Err() != nil, true)
	}
}

// start runs a program until the test ends or the returned function is called.
func start(t *testing.T, signal os.Signal, program string, args ...string) (stop func()) {
	command := exec.Command(program, args...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	expect(t, command.Start(), nil)

	stop = func() {
		command.Process.Signal(signal)
		command.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func TestLeadWithARivalCommandAcrossARestart(t *testing.T) {
	t.Parallel()
	directory := must(os.MkdirTemp("", "pawl")) // t.TempDir is too long for a socket
	t.Cleanup(func() { os.RemoveAll(directory) })
	url := "redis+unix://" + directory + "/socket"
	startServer := func() (stop func()) {
		return start(t, syscall.SIGKILL, "redis-server", "--port", "0", "--dir", directory, "--save", "", "--unixsocket", directory+"/socket")
	}
	stopServer := startServer()

	// Each term ends when the test says so, or with a loss.
	locks, terms, resign := open(t, url), make(chan *pawl.Lock, 100), make(chan struct{})
	result := inBackground(func() error {
		return locks.Lead(ctx, "leader", func(ctx context.Context, lock *pawl.Lock) error {
			terms <- lock
			select {
			case <-resign:
			case <-ctx.Done():
			}
			return nil
		}, pawl.Label("go"))
	})
	before := receive(t, terms)

	start(t, syscall.SIGTERM, os.Getenv("PAWL_BIN"), "run", "-u", url, "--repeat", "--label", "rival", "leader", "--",
		"sh", "-c", `echo "$PAWL_TOKEN" >>"$0/tokens"`, directory)
	eventually(t, func() bool { return len(must(locks.Inspect(within(t, patience), "leader"))) == 2 })
	rivalTokens := func() []string {
		text, _ := os.ReadFile(directory + "/tokens")
		return strings.Fields(string(text))
	}
	equal(t, len(rivalTokens()), 0)

	stopServer()
	startServer()
	receive(t, before.Done())
	expect(t, before.Err(), pawl.ErrLost)
	after := receive(t, terms)
	equal(t, after.Token() > before.Token(), true)

	close(resign)
	expect(t, receive(t, result), nil)
	eventually(t, func() bool {
		tokens := rivalTokens()
		return len(tokens) > 0 && must(strconv.ParseInt(tokens[len(tokens)-1], 10, 64)) > after.Token()
	})
}
