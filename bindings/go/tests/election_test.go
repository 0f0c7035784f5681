package tests

import (
	"context"
	"errors"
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
