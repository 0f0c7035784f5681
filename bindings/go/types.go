package pawl

import (
	"context"
	"log/slog"
	"time"
)

// A Config holds the settings of a client. Zero values select the defaults.
type Config struct {
	// TTL is how long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s.
	TTL time.Duration
	// Margin is how long before the end of its lease a lock counts as lost, at most TTL/2.
	Margin time.Duration
	// Label is shown by `pawl who`.
	Label string
	// ForCorrectness makes Open refuse backends that can reassign the lock of a paused holder.
	ForCorrectness bool
	// Fenced states that a fence checks the tokens. ForCorrectness then accepts every backend.
	Fenced bool
	// MaxPending limits the acquisitions in progress. The default is 131072.
	MaxPending int
	// Password replaces the password of the URL. Open calls it, and then one of pawl's goroutines
	// does every minute and after a denial. The denied request is repeated. A panic makes Open fail.
	// A later one is logged, and the last result is kept.
	Password func() string
	// Logger receives a record for each [Event]. The default is [slog.Default].
	Logger *slog.Logger
	// OnEvent also receives the events, in order and on another goroutine. They queue in memory
	// while it is busy. A panic is logged.
	OnEvent func(Event)
}

// Files fences the files of directories. The zero value is ready to use. A call waits for other
// writers until the deadline of its context, or for 10 s.
type Files struct {
	// Writer is shown in refusals, and has at most 255 bytes. The default describes this process.
	Writer string
	// SingleUse refuses a token that has already replaced a file.
	SingleUse bool
}

// A Period is the interval for which [Client.Once] runs a job.
type Period struct {
	ID    string // the start in RFC 3339 format
	Start time.Time
	End   time.Time
}

// A Job is the work of [Client.Once]. Its context is cancelled if the lock is lost.
type Job func(ctx context.Context, lock *Lock, period Period) error

// An Entry describes a holder or waiter. Unknown values are zero.
type Entry struct {
	Name      string
	Label     string
	Host      string
	User      string
	Command   string
	PID       int
	Token     int64
	Since     time.Time
	Remaining time.Duration // until the lease expires
	Held      bool
	Shared    bool
	Detached  bool // the lock is held for a ticket, and the entry describes who detached it
	Position  int  // in the queue, starting at 1, or 0 for a holder or a delayed break
}

// A BreakResult describes the effect of [Client.Break].
type BreakResult struct {
	WasHeld bool          // false if the lock was free and nothing changed
	Holder  string        // such as "backup.sh (pid 4711, root@db1)"
	Token   int64         // of the old holder, or 0 if unknown
	FreeIn  time.Duration // until the lock can be acquired again
}
