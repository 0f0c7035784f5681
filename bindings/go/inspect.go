//go:build linux || darwin

package pawl

/*
#include <pawl.h>

extern int pawlGoAppendEntry(pawl_entry *entry, uintptr_t list);

static inline int append_entry(const pawl_entry *entry, void *list) {
    return pawlGoAppendEntry((pawl_entry *)entry, (uintptr_t)list);
}

static inline int inspect(pawl_client *client, const char *name, int64_t wait_ms, uintptr_t list,
                          pawl_error *error) {
    return pawl_inspect(client, name, wait_ms, append_entry, (void *)list, error);
}
*/
import "C"

import (
	"context"
	"runtime/cgo"
	"time"
)

// Inspect lists the holders and waiters of the lock name, or of all locks if name is empty. If ctx
// has no deadline, the timeout is that of [Client.Connect].
//
// With file:, the list omits flock(1), and other users of a path.
func (c *Client) Inspect(ctx context.Context, name string) ([]Entry, error) {
	var entries []Entry
	err := c.request(ctx, func(handle *C.pawl_client, waitMs C.int64_t) error {
		list := cgo.NewHandle(&entries)
		defer list.Delete()

		var args arguments
		cName := args.optionalString(name)
		return args.call(func(e *C.pawl_error) C.int {
			return C.inspect(handle, cName, waitMs, C.uintptr_t(list), e)
		})
	})
	if err != nil {
		return nil, named(name, err)
	}
	return entries, nil
}

//export pawlGoAppendEntry
func pawlGoAppendEntry(native *C.pawl_entry, list C.uintptr_t) C.int {
	entry := Entry{
		Name:      C.GoString(native.name),
		Label:     C.GoString(native.label),
		Host:      C.GoString(native.host),
		User:      C.GoString(native.user),
		Command:   C.GoString(native.command),
		PID:       int(native.pid),
		Token:     int64(native.token),
		Remaining: time.Duration(native.remaining_ms) * time.Millisecond,
		Held:      native.held != 0,
		Shared:    native.shared != 0,
		Detached:  native.detached != 0,
		Position:  int(native.position),
	}
	if native.since_ms != 0 {
		entry.Since = time.UnixMilli(int64(native.since_ms))
	}

	entries := cgo.Handle(list).Value().(*[]Entry)
	*entries = append(*entries, entry)
	return 0
}

// Metrics returns the metrics of all clients in this process, in Prometheus text format.
func Metrics() string {
	for size := C.size_t(16 << 10); ; size *= 2 {
		text := make([]C.char, size)
		if C.pawl_metrics(&text[0], size) < size {
			return C.GoString(&text[0])
		}
	}
}

// Version returns the version of libpawl and its available backends.
func Version() string {
	return C.GoString(C.pawl_version())
}
