package pawl

import (
	"context"
	"time"

	"example.com/pawl/internal/engine"
)

// Inspect lists the holders and waiters of the lock name, or of all locks if name is empty. If ctx
// has no deadline, the timeout is that of [Client.Connect].
//
// With file:, the list omits flock(1), and other users of a path.
func (c *Client) Inspect(ctx context.Context, name string) ([]Entry, error) {
	result, err := c.request(ctx, func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xgo_inspect(handle, t.OptionalText(name), waitMs, t.Error)
	})
	if err != nil {
		return nil, named(name, err)
	}

	var entries []Entry
	for len(result.Texts) > 0 {
		entries = append(entries, takeEntry(&result))
	}
	return entries, nil
}

func takeEntry(result *engine.Result) Entry {
	entry := Entry{
		Name:      result.Text(),
		Label:     result.Text(),
		Host:      result.Text(),
		User:      result.Text(),
		Command:   result.Text(),
		PID:       int(result.Number()),
		Token:     result.Number(),
		Remaining: time.Duration(result.Number()) * time.Millisecond,
		Held:      result.Number() != 0,
		Shared:    result.Number() != 0,
		Detached:  result.Number() != 0,
		Position:  int(result.Number()),
	}
	if sinceMs := result.Number(); sinceMs != 0 {
		entry.Since = time.UnixMilli(sinceMs)
	}
	return entry
}

// Metrics returns the metrics of all clients in this process, in Prometheus text format.
func Metrics() string {
	result, _ := call(func(t *engine.Thread) int32 { return t.Xgo_metrics() })
	return result.Text()
}

// Version returns the version of libpawl and its available backends.
func Version() string {
	result, _ := call(func(t *engine.Thread) int32 { return t.Xgo_version() })
	return result.Text()
}
