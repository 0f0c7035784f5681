//go:build linux || darwin

package pawl

/*
#include <pawl_guard.h>

static int open_guard(const char *url, int64_t wait_ms, const char *writer, const char *password,
                      pawl_guard **guard, pawl_error *error) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    if (wait_ms) options.wait_ms = wait_ms;
    options.writer = writer;
    options.first_password = password;
    return pawl_guard_open(url, &options, guard, error);
}
*/
import "C"

import (
	"bytes"
	"context"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

const maxGuardThreads = 16

// A Guard stores each resource's data with the highest token that it has accepted, and refuses
// lower tokens with [ErrStaleToken]. The outcome of a write is unknown after [ErrUnreachable], or if
// its context ends first.
type Guard struct {
	url     string
	config  GuardConfig
	threads threadLimit

	mutex  sync.Mutex
	idle   []*C.pawl_guard // each handle serves one call at a time
	closed bool
}

// Open creates a guard for a directory, Redis, PostgreSQL, MySQL, etcd or mem:, with a URL such as
// "dir:/srv/guard" (see pawl-guard(1)). The store is not accessed until it is used.
func (config GuardConfig) Open(url string) (*Guard, error) {
	url, err := absoluteURL(url)
	if err != nil {
		return nil, err
	}

	guard := &Guard{url: url, config: config, threads: make(threadLimit, maxGuardThreads)}
	handle, err := guard.takeHandle()
	if err != nil {
		return nil, err
	}
	guard.returnHandle(handle)
	return guard, nil
}

// OpenGuard creates a guard with the default settings. See [GuardConfig.Open].
func OpenGuard(url string) (*Guard, error) { return GuardConfig{}.Open(url) }

var (
	relativeURL = regexp.MustCompile(`^dir:([^/:?%]|%[^2]|%2[^Ff])`)
	pathEscaper = strings.NewReplacer("%", "%25", "?", "%3F", "#", "%23")
)

// absoluteURL resolves a relative path, so that handles opened after a chdir use the same store.
func absoluteURL(url string) (string, error) {
	if !relativeURL.MatchString(url) {
		return url, nil
	}

	// os.Getwd can return $PWD, whose symbolic links may point elsewhere later.
	directory, err := syscall.Getwd()
	if err != nil {
		return "", newError(ErrInvalid, "cannot resolve a relative URL: "+err.Error())
	}
	directory = pathEscaper.Replace(strings.TrimSuffix(directory, "/"))
	return strings.Replace(url, ":", ":"+directory+"/", 1), nil
}

// Close disconnects. Calls in progress finish, and later ones fail with [ErrClosed].
func (g *Guard) Close() error {
	g.mutex.Lock()
	defer g.mutex.Unlock()

	for _, handle := range g.idle {
		C.pawl_guard_close(handle)
	}
	g.idle = nil
	g.closed = true
	return nil
}

// Seal stores the token without changing the data, so that earlier holders are refused from now
// on. Call it before reading data that will be written back.
func (g *Guard) Seal(ctx context.Context, resource string, lock TokenSource) error {
	return named(grantOf(lock).Name, g.request(ctx, func(handle *C.pawl_guard) error {
		var args arguments
		write := g.newWrite(&args, resource, lock)
		return args.call(func(e *C.pawl_error) C.int { return C.pawl_guard_seal(handle, write, e) })
	}))
}

// Put atomically checks the token and replaces the data. The first write or seal binds the
// resource to the lock's name, and other names then fail with [ErrWrongLock].
func (g *Guard) Put(ctx context.Context, resource string, lock TokenSource, data []byte) error {
	data = bytes.Clone(data) // the request can outlive this call
	start := unsafe.Pointer(unsafe.SliceData(data))

	return named(grantOf(lock).Name, g.request(ctx, func(handle *C.pawl_guard) error {
		var args arguments
		write := g.newWrite(&args, resource, lock)
		return args.call(func(e *C.pawl_error) C.int {
			return C.pawl_guard_put(handle, write, start, C.size_t(len(data)), e)
		})
	}))
}

// Exec checks the token, and blocks other writers of the resource while change runs. The context
// limits the wait for them. Use it for data that is stored elsewhere. Only directories support it.
func (g *Guard) Exec(ctx context.Context, resource string, lock TokenSource, change func() error) error {
	name := grantOf(lock).Name
	if ctx.Err() != nil {
		return named(name, contextError(ctx))
	}
	handle, err := g.takeHandle()
	if err != nil {
		return named(name, err)
	}
	leave := func() {
		C.pawl_guard_leave(handle)
		g.returnHandle(handle)
	}

	// This wait bypasses g.threads, or waiters could keep the current writer from using the guard.
	entered := make(chan error, 1)
	go func() {
		var args arguments
		write := g.newWrite(&args, resource, lock)
		entered <- args.call(func(e *C.pawl_error) C.int { return C.pawl_guard_enter(handle, write, e) })
	}()

	select {
	case err = <-entered:
		defer leave()
	case <-ctx.Done():
		err = contextError(ctx)
		go func() {
			<-entered
			leave()
		}()
	}
	if err != nil {
		return named(name, err)
	}
	return change()
}

// Get reads a resource, or fails with [ErrNoRecord].
func (g *Guard) Get(ctx context.Context, resource string) (Record, error) {
	var record Record
	err := g.request(ctx, func(handle *C.pawl_guard) error {
		var args arguments
		var native *C.pawl_guard_record
		name := args.string(resource)
		err := args.call(func(e *C.pawl_error) C.int {
			return C.pawl_guard_get(handle, name, &native, e)
		})
		if err == nil {
			record = copyRecord(native)
			C.pawl_guard_free(native)
		}
		return err
	})
	if err != nil {
		return Record{}, err
	}
	return record, nil
}

func copyRecord(native *C.pawl_guard_record) Record {
	return Record{
		Data:    bytes.Clone(unsafe.Slice((*byte)(native.data), native.length)),
		Written: native.written != 0,
		Grant:   Grant{C.GoString(native.lock), int64(native.token), C.GoString(native.service)},
		Rule:    Rule(native.rule),
		Writer:  C.GoString(native.writer),
		Changed: time.UnixMilli(int64(native.at_ms)),
	}
}

func (g *Guard) newWrite(args *arguments, resource string, lock TokenSource) *C.pawl_guard_write {
	grant := grantOf(lock)
	return &C.pawl_guard_write{
		size:     C.sizeof_pawl_guard_write,
		resource: args.string(resource),
		lock:     args.string(grant.Name),
		token:    C.int64_t(grant.Token),
		service:  args.optionalString(grant.Service),
		rule:     C.int(g.config.Rule),
	}
}

// request runs a function that blocks in C. See threadLimit.run.
func (g *Guard) request(ctx context.Context, send func(*C.pawl_guard) error) error {
	return g.threads.run(ctx, func() error {
		handle, err := g.takeHandle()
		if err != nil {
			return err
		}
		defer g.returnHandle(handle)
		if err = send(handle); codeOf(err) != ErrDenied || g.config.Password == nil {
			return err
		}

		var args arguments
		password, err := readPassword(g.config.Password, &args)
		if err == nil {
			err = args.call(func(e *C.pawl_error) C.int { return C.pawl_guard_set_password(handle, password, e) })
		}
		if err != nil {
			return err
		}
		return send(handle)
	})
}

func (g *Guard) takeHandle() (handle *C.pawl_guard, err error) {
	g.mutex.Lock()
	closed := g.closed
	if last := len(g.idle) - 1; last >= 0 {
		handle, g.idle = g.idle[last], g.idle[:last]
	}
	g.mutex.Unlock()

	if closed {
		return nil, newError(ErrClosed, "the guard is closed")
	} else if handle != nil {
		return handle, nil
	}

	var args arguments
	password, err := readPassword(g.config.Password, &args)
	if err != nil {
		return nil, err
	}
	url, writer := args.string(g.url), args.optionalString(g.config.Writer)
	err = args.call(func(e *C.pawl_error) C.int {
		return C.open_guard(url, milliseconds(g.config.Timeout), writer, password, &handle, e)
	})
	return handle, err
}

func (g *Guard) returnHandle(handle *C.pawl_guard) {
	g.mutex.Lock()
	defer g.mutex.Unlock()

	if g.closed {
		C.pawl_guard_close(handle)
	} else {
		g.idle = append(g.idle, handle)
	}
}
