package pawl

import (
	"math"
	"time"
)

const forever time.Duration = math.MaxInt64

// An Option changes how a lock is acquired.
type Option func(*lockOptions)

type lockOptions struct {
	wait    time.Duration
	shared  bool
	slots   int
	also    []string
	ttl     time.Duration
	maxHold time.Duration
	fixed   bool
	label   string
	ticket  *string
	stores  []Store
	err     error

	periodOffset time.Duration
}

func collectOptions(options []Option) lockOptions {
	collected := lockOptions{wait: forever}
	for _, apply := range options {
		apply(&collected)
	}
	if collected.shared && len(collected.stores) > 0 {
		collected.err = errShared
	}
	return collected
}

// refuseZero records an error for a value that libpawl would replace with its default.
func (o *lockOptions) refuseZero(option string, value int64) {
	if value == 0 {
		o.err = newError(ErrInvalid, option+" must be more than 0; omit it to use the default")
	}
}

// Wait limits the wait for the lock, but not the work under it. The call then fails with
// [ErrTimeout]. With a limit of 0 or less, it tries once, and fails with [ErrBusy] if the lock is held.
func Wait(limit time.Duration) Option {
	return func(o *lockOptions) { o.wait = max(limit, 0) }
}

// Shared allows other shared holders to hold the lock at the same time. Such a lock cannot seal or fence.
func Shared() Option {
	return func(o *lockOptions) { o.shared = true }
}

// Slots makes the name a semaphore for n holders, up to 1024. A token fences only its own slot; see
// [Lock.Slot]. Slots cannot be combined with [Shared] or [Also].
func Slots(n int) Option {
	return func(o *lockOptions) {
		o.refuseZero("Slots", int64(n))
		o.slots = n
	}
}

// Also acquires up to 255 further names, all or none. A repeated name counts once. Such sets cannot
// deadlock with each other. If one name is lost, the lock is lost. Each name has its own token; see
// [Lock.Grants].
func Also(names ...string) Option {
	return func(o *lockOptions) { o.also = append(o.also, names...) }
}

// TTL overrides the TTL of the client's [Config]. PostgreSQL without lease=on refuses that,
// except for a [FixedLease].
func TTL(ttl time.Duration) Option {
	return func(o *lockOptions) {
		o.refuseZero("TTL", int64(ttl))
		o.ttl = ttl
	}
}

// MaxHold reports the lock lost and releases it after the limit. Without it, a goroutine that
// hangs keeps its lock.
func MaxHold(limit time.Duration) Option {
	return func(o *lockOptions) {
		o.refuseZero("MaxHold", int64(limit))
		o.maxHold = limit
	}
}

// FixedLease disables renewal, so the lock is lost after its TTL unless [Lock.Extend] is called.
// The TTL can be from 1 ms to 366 days. The lease outlasts the client, except on files and on
// PostgreSQL without lease=on.
func FixedLease() Option {
	return func(o *lockOptions) { o.fixed = true }
}

// Label overrides the label of the client's [Config]. For an advisory lock, that costs a connection.
func Label(label string) Option {
	return func(o *lockOptions) { o.label = label }
}

// Ticket adopts the lock that [Lock.Detach] has reserved, at once and with a higher token. A ticket
// works once, and then fails with [ErrTicket].
func Ticket(ticket string) Option {
	return func(o *lockOptions) { o.ticket = &ticket }
}

// PeriodOffset lets the periods of [Client.Once] begin later. A negative offset instead makes the
// call count as that much later. It must be whole seconds, and shorter than the period. Other
// methods refuse it.
func PeriodOffset(offset time.Duration) Option {
	return func(o *lockOptions) { o.periodOffset = offset }
}
