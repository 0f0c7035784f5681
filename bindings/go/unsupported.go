//go:build !cgo || !(linux || darwin)

package pawl

// Locks and Files need libpawl. Without it, this file provides the same types, so that importing
// packages still compile and can fence with a Grant. It omits Open, so that a program
// that needs a lock fails to compile, and not after it has been deployed.

import (
	"context"
	"io"
	"time"
)

func unsupported() error {
	return newError(ErrUnsupported, "locks and the fences of files need cgo, on Linux or macOS")
}

// A Client needs cgo, on Linux or macOS. In this build, Open is undefined.
type Client struct {
	reporter
	stopped chan struct{}
}

func Metrics() string { return "" }
func Version() string { return "no libpawl" }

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

func (l *Lock) Name() string                                        { return "" }
func (l *Lock) Token() int64                                        { return 0 }
func (l *Lock) Grants() []Grant                                     { return nil }
func (l *Lock) Slot() int                                           { return 0 }
func (l *Lock) Err() error                                          { return unsupported() }
func (l *Lock) Remaining() time.Duration                            { return 0 }
func (l *Lock) Verify(ctx context.Context) error                    { return unsupported() }
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error { return unsupported() }
func (l *Lock) UnlockAfter(delay time.Duration) error               { return unsupported() }
func (l *Lock) Detach(ttl time.Duration) (string, error)            { return "", unsupported() }
func (l *Lock) Unlock() error                                       { return unsupported() }

func (l *Lock) warn(string) {}

func newSealID() int64 { panic(unsupported()) } // Only a held Lock seals strictly.

func (l *Lock) Done() <-chan struct{} { return l.Context(context.Background()).Done() }

func (l *Lock) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	cancel(unsupported())
	return ctx
}

func (d directory) Seal(ctx context.Context, lock GrantSource) error {
	return unsupported()
}

func (f Files) Replace(ctx context.Context, lock GrantSource, content io.Reader, path string) error {
	return unsupported()
}
