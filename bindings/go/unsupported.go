//go:build !cgo || !(linux || darwin)

package pawl

// Locks and guards need libpawl. Without it, this file provides the same API, so that importing
// packages still compile and can fence with a Grant. No client, lock or guard can be created.

import (
	"context"
	"runtime"
	"time"
)

func unsupported() error {
	if runtime.GOOS == "linux" || runtime.GOOS == "darwin" {
		return newError(ErrUnsupported, "locks and guards need cgo, but this program was built "+
			"without it; install a C compiler, and build with CGO_ENABLED=1")
	}
	return newError(ErrUnsupported, "locks and guards need Linux or macOS, but this is "+
		runtime.GOOS+"; on Windows, build and run the program in WSL")
}

// A Client needs cgo, on Linux or macOS. In this build, [Open] fails with [ErrUnsupported].
type Client struct {
	reporter
	stopped chan struct{}
}

func (config Config) Open(url string) (*Client, error) { return nil, unsupported() }
func Metrics() string                                  { return "" }
func Version() string                                  { return "no libpawl" }

func (c *Client) Connect(ctx context.Context) error { return unsupported() }
func (c *Client) Close() error                      { return nil }

func (c *Client) acquire(context.Context, string, lockOptions) (*Lock, error) {
	return nil, unsupported()
}

func (c *Client) Break(ctx context.Context, name string, immediate bool) (BreakResult, error) {
	return BreakResult{}, unsupported()
}

func (c *Client) Inspect(ctx context.Context, name string) ([]Entry, error) {
	return nil, unsupported()
}

func (c *Client) Once(
	ctx context.Context, name string, length time.Duration, job Job, options ...Option,
) (ran bool, err error) {
	return false, unsupported()
}

// A Lock needs cgo, on Linux or macOS. In this build, it is never held.
type Lock struct{}

func (l *Lock) grant() Grant                                        { return Grant{} }
func (l *Lock) Name() string                                        { return "" }
func (l *Lock) Token() int64                                        { return 0 }
func (l *Lock) Grants() []Grant                                     { return []Grant{{}} }
func (l *Lock) Slot() int                                           { return 0 }
func (l *Lock) Err() error                                          { return unsupported() }
func (l *Lock) Remaining() time.Duration                            { return 0 }
func (l *Lock) Verify(ctx context.Context) error                    { return unsupported() }
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error { return unsupported() }
func (l *Lock) UnlockAfter(delay time.Duration) error               { return unsupported() }
func (l *Lock) Unlock() error                                       { return unsupported() }

func (l *Lock) Done() <-chan struct{} { return l.Context(context.Background()).Done() }

func (l *Lock) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	cancel(unsupported())
	return ctx
}

// A Guard needs cgo, on Linux or macOS. In this build, [OpenGuard] fails with [ErrUnsupported].
type Guard struct{}

func (config GuardConfig) Open(url string) (*Guard, error) { return nil, unsupported() }
func (g *Guard) Close() error                              { return nil }

func (g *Guard) Seal(ctx context.Context, resource string, lock TokenSource) error {
	return unsupported()
}

func (g *Guard) Put(ctx context.Context, resource string, lock TokenSource, data []byte) error {
	return unsupported()
}

func (g *Guard) Exec(ctx context.Context, resource string, lock TokenSource, change func() error) error {
	return unsupported()
}

func (g *Guard) Get(ctx context.Context, resource string) (Record, error) {
	return Record{}, unsupported()
}
