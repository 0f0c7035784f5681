package pawl

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"
)

// An EventType says what has happened to a lock.
type EventType string

// The comments give the level at which each event is logged.
const (
	EventGranted     EventType = "granted"      // debug
	EventReleased    EventType = "released"     // debug
	EventLost        EventType = "lost"         // warn
	EventDegraded    EventType = "degraded"     // warn: a request failed and will be retried
	EventRecovered   EventType = "recovered"    // info: the service replies again
	EventRenewalLate EventType = "renewal_late" // warn: a renewal started more than TTL/3 late
	EventWarning     EventType = "warning"      // warn: another problem, such as an unconfirmed release
)

// An Event is passed to the OnEvent function of a [Config].
type Event struct {
	Type    EventType
	Name    string
	Token   int64  // 0 before the grant
	Reason  Reason // only for EventLost
	Message string // empty for EventGranted and EventReleased
}

// A reporter sends events to the log and to Config.OnEvent. Either can be slow, and the dispatcher
// must not wait for them, because it cancels the work of lost locks. Other goroutines write their
// own records, so that a program that exits after an error has logged the cause.
type reporter struct {
	logger  *slog.Logger // nil for the current default
	onEvent func(Event)
	records queue // what the dispatcher has left to log
	calls   queue // of onEvent, which may call the client
}

func loggerOrDefault(logger *slog.Logger) *slog.Logger {
	if logger != nil {
		return logger
	}
	return slog.Default()
}

func (r *reporter) log(level slog.Level, message, name string, args ...any) {
	// A panic would leave a lock held, or end the process from one of pawl's goroutines.
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Fprintf(os.Stderr, "%s: lock %q: the logger panicked: %v\n", message, name, failure)
		}
	}()

	logger := loggerOrDefault(r.logger).With("logger", "pawl", "name", name)
	logger.Log(context.Background(), level, message, args...)
}

func (r *reporter) report(event Event) {
	r.notify(event)
	r.logEvent(event)
}

func (r *reporter) logEvent(event Event) {
	level := slog.LevelWarn
	switch event.Type {
	case EventGranted, EventReleased:
		level = slog.LevelDebug
	case EventRecovered:
		level = slog.LevelInfo
	}

	if loggerOrDefault(r.logger).Enabled(context.Background(), level) {
		args := []any{"token", event.Token}
		if event.Reason != "" {
			args = append(args, "reason", string(event.Reason))
		}
		if event.Message != "" {
			args = append(args, "detail", event.Message)
		}
		r.log(level, "pawl: lock "+string(event.Type), event.Name, args...)
	}
}

func (r *reporter) notify(event Event) {
	if r.onEvent == nil {
		return
	}
	r.calls.add(func() {
		defer func() {
			if failure := recover(); failure != nil {
				r.log(slog.LevelError, "pawl: OnEvent panicked", event.Name, "error", failure)
			}
		}()
		r.onEvent(event)
	})
}

// flush waits for both queues. The wait is limited, because onEvent itself may be the caller.
func (r *reporter) flush() {
	done := make(chan struct{})
	r.records.add(func() { r.calls.add(func() { close(done) }) })

	select {
	case <-done:
	case <-time.After(time.Second):
	}
}

// A queue runs functions in order, on one goroutine at a time.
type queue struct {
	mutex sync.Mutex
	tasks []func() // the first is running
}

func (q *queue) add(task func()) {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	if q.tasks = append(q.tasks, task); len(q.tasks) == 1 {
		go q.run(task)
	}
}

// run starts a new goroutine for the next task, because a task can call runtime.Goexit.
func (q *queue) run(task func()) {
	defer func() {
		q.mutex.Lock()
		defer q.mutex.Unlock()

		q.tasks[0] = nil
		if q.tasks = q.tasks[1:]; len(q.tasks) > 0 {
			go q.run(q.tasks[0])
		}
	}()
	task()
}
