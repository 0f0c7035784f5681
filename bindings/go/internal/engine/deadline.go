package engine

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// ClockShift is added to the clock. Tests raise it to imitate a suspend.
var ClockShift atomic.Int64

// now returns the nanoseconds of a clock that cannot be set, and that counts sleep.
func now() int64 { return systemClock() + ClockShift.Load() }

func (host) Xnow() int64 { return now() }

// A Deadline is the copy of a lock's deadline that the engine publishes. Reading it needs no turn, so
// a lock expires in time even if the engine is stuck. Once the clock has passed the deadline, the engine
// cannot move it. A reader's verdict is therefore final.
type Deadline struct {
	mutex       sync.Mutex
	isPublished bool
	at          int64
	loss        Loss
}

// A Loss says why a lock is no longer held. The cause is "" if it has been released.
type Loss struct {
	Reason int32 // an enum pawl_lost_reason
	Cause  string
}

// Remaining returns the time until the deadline, or 0 and the loss. Without a deadline, the result is
// the maximum duration.
func (d *Deadline) Remaining() (time.Duration, Loss) {
	d.mutex.Lock()
	defer d.mutex.Unlock()

	if remaining := d.remaining(); remaining > 0 {
		return remaining, Loss{}
	}
	return 0, d.loss
}

func (d *Deadline) remaining() time.Duration {
	switch {
	case !d.isPublished || d.at == math.MinInt64:
		return 0
	case d.at == never:
		return never
	}
	return time.Duration(d.at - now())
}

func (host) Xmirror(id int32, at int64, reason, cause int32) int32 {
	d, found := registry[id].(*Deadline)
	if !found {
		return 1
	}

	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.isPublished && d.remaining() <= 0 {
		return 0
	}
	d.isPublished, d.at, d.loss = true, at, Loss{reason, loadText(cause)}
	return 1
}

func (host) Xhas_events(id int32) {
	signal, _ := registry[id].(chan struct{})
	select {
	case signal <- struct{}{}:
	default:
	}
}

var (
	registry = map[int32]any{}
	lastID   int32
)

// Register returns the `user` pointer that stands for the *Deadline of a lock, or for the channel that
// announces a client's events. The numbers wrap around, and skip those in use.
func (*Thread) Register(value any) int32 {
	for lastID++; lastID == 0 || registry[lastID] != nil; {
		lastID++
	}
	registry[lastID] = value
	return lastID
}

// Unregister frees the result of Register.
func (*Thread) Unregister(id int32) { delete(registry, id) }
