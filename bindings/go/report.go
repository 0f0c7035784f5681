package pawl

import (
	"context"
	"log/slog"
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

// A reporter sends events to the log and to Config.OnEvent.
type reporter struct {
	logger  *slog.Logger // nil for the current default
	onEvent func(Event)

	mutex    sync.Mutex
	lastCall chan struct{} // closed when onEvent has received all events so far
}

func loggerOrDefault(logger *slog.Logger) *slog.Logger {
	if logger != nil {
		return logger
	}
	return slog.Default()
}

func (r *reporter) log(level slog.Level, message, name string, args ...any) {
	logger := loggerOrDefault(r.logger).With("logger", "pawl", "name", name)
	logger.Log(context.Background(), level, message, args...)
}

func (r *reporter) report(event Event) {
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
	if r.onEvent != nil {
		r.callInOrder(event)
	}
}

// callInOrder uses another goroutine, so that onEvent may block or call the client.
func (r *reporter) callInOrder(event Event) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	previous, done := r.lastCall, make(chan struct{})
	r.lastCall = done
	go func() {
		defer close(done)
		defer func() {
			if failure := recover(); failure != nil {
				r.log(slog.LevelError, "pawl: OnEvent panicked", event.Name, "error", failure)
			}
		}()

		if previous != nil {
			<-previous
		}
		r.onEvent(event)
	}()
}

// flush waits for onEvent. The wait is limited, because onEvent itself may be the caller.
func (r *reporter) flush() {
	r.mutex.Lock()
	last := r.lastCall
	r.mutex.Unlock()

	if last != nil {
		select {
		case <-last:
		case <-time.After(time.Second):
		}
	}
}
