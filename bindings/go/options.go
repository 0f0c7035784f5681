package pawl

import "time"

// An Option changes how a lock is acquired.
type Option func(*lockOptions)

type lockOptions struct {
	shared  bool
	slots   int
	also    []string
	ttl     time.Duration
	maxHold time.Duration
	fixed   bool
	label   string
	err     error

	periodOffset time.Duration
}

func collectOptions(options []Option) (collected lockOptions) {
	for _, apply := range options {
		apply(&collected)
	}
	return collected
}

// refuseZero records an error for a value that libpawl would replace with its default.
func (o *lockOptions) refuseZero(option string, value int64) {
	if value == 0 {
		o.err = newError(ErrInvalid, option+" must be more than 0; omit it to use the default")
	}
}

// Shared allows other shared holders to hold the lock at the same time.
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

// Also acquires up to 15 further names, all or none. Such sets cannot deadlock with each other. If
// one name is lost, the lock is lost. Each name has its own token; see [Lock.Grants].
func Also(names ...string) Option {
	return func(o *lockOptions) { o.also = append(o.also, names...) }
}

// TTL overrides the TTL of the client's [Config]. PostgreSQL refuses that.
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
// It needs Redis, Redlock or etcd.
func FixedLease() Option {
	return func(o *lockOptions) { o.fixed = true }
}

// Label overrides the label of the client's [Config]. PostgreSQL accepts it only with
// pooler=transaction.
func Label(label string) Option {
	return func(o *lockOptions) { o.label = label }
}

// PeriodOffset lets the periods of [Client.Once] begin later. A negative offset instead makes the
// call count as that much later. It must be whole seconds, and shorter than the period. Other
// methods refuse it.
func PeriodOffset(offset time.Duration) Option {
	return func(o *lockOptions) { o.periodOffset = offset }
}

// A WriteOption changes a guarded write.
type WriteOption func(*writeOptions)

type writeOptions struct {
	rule Rule
}

func collectWriteOptions(options []WriteOption) (collected writeOptions) {
	for _, apply := range options {
		apply(&collected)
	}
	return collected
}

// WithRule sets the rule of a new resource. An existing resource must have the same rule.
func WithRule(rule Rule) WriteOption {
	return func(o *writeOptions) { o.rule = rule }
}
