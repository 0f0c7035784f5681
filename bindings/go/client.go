//go:build linux || darwin

package pawl

/*
#include <pawl_binding.h>

static pawl_options default_options(void) {
    return (pawl_options)PAWL_OPTIONS_INIT;
}
*/
import "C"

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"example.com/pawl/internal/fault"
)

// maxRequestThreads applies to requests such as Verify. Lock and Unlock need no thread.
const maxRequestThreads = 32

// A Client owns the connections to one lock service. One client serves any number of locks.
type Client struct {
	reporter
	backend    string
	threads    threadLimit
	operations atomic.Int64  // acquisitions and releases in progress
	stopped    chan struct{} // closed after the last event
	denied     chan struct{} // asks for a new password
	closeOnce  sync.Once

	// Short calls queue here. Each goroutine that waited for libpawl's mutex would need a thread.
	entry sync.Mutex

	handleMutex sync.RWMutex
	handle      *C.pawl_client // nil after Close

	// Events carry the ID of a lock, because C must not keep Go pointers.
	locksMutex sync.Mutex
	locks      map[uintptr]*Lock
	lastID     uintptr
}

// Open creates a client for a URL such as "file:" or "redis://host" (see pawl-url(7)). The client
// connects on first use. Open fails with [ErrInvalid], [ErrUnsupported] or [ErrUnsafe].
func (config Config) Open(url string) (*Client, error) {
	if err := refuseBubble(); err != nil {
		return nil, err
	}

	var args arguments
	password, err := readPassword(config.Password, &args)
	if err != nil {
		return nil, err
	}

	options := C.default_options()
	options.password = password
	options.flags = C.PAWL_PROBLEM_EVENTS
	options.margin_ms = milliseconds(config.Margin)
	options.label = args.optionalString(config.Label)
	options.for_correctness = cBool(config.ForCorrectness)
	options.max_pending = C.int64_t(config.MaxPending)
	if config.TTL != 0 {
		options.ttl_ms = milliseconds(config.TTL)
	}
	if config.Fenced {
		options.flags |= C.PAWL_FENCED
	}

	var handle *C.pawl_client
	cURL := args.string(url)
	err = args.call(func(e *C.pawl_error) C.int { return C.pawl_open(cURL, &options, &handle, e) })
	if err != nil {
		return nil, err
	}

	info := C.pawl_backend_info{size: C.sizeof_pawl_backend_info}
	C.pawl_guarantees(handle, &info)

	client := &Client{
		reporter: reporter{logger: config.Logger, onEvent: config.OnEvent},
		denied:   make(chan struct{}, 1),
		backend:  C.GoString(info.scheme),
		threads:  make(threadLimit, maxRequestThreads),
		stopped:  make(chan struct{}),
		handle:   handle,
		locks:    map[uintptr]*Lock{},
	}
	if err := client.startDispatcher(handle); err != nil {
		C.pawl_client_unref(handle)
		return nil, newError(ErrInternal, "cannot watch the event descriptor: "+err.Error())
	}
	if config.Password != nil {
		go client.rotatePassword(config.Password)
	}
	return client, nil
}

// Open creates a client with the default settings. See [Config.Open].
func Open(url string) (*Client, error) { return Config{}.Open(url) }

// Connect checks that the service replies. It is optional, because other calls connect on
// demand. If ctx has no deadline, the timeout is 5 s, plus the time for a slow connection: the
// URL's connect_timeout, or 20 s for the first one.
func (c *Client) Connect(ctx context.Context) error {
	return c.request(ctx, func(handle *C.pawl_client, waitMs C.int64_t) error {
		return call(func(e *C.pawl_error) C.int { return C.pawl_connect(handle, waitMs, e) })
	})
}

// Break revokes the lock name from its holder, whichever process that is (see pawl-break(1)).
// Most backends then keep the lock unavailable for the rest of its TTL, so that the holder has time
// to stop, unless immediate is set. Files and Redlock fail with [ErrUnsupported], and so does a key
// that another program has written on Redis or etcd.
func (c *Client) Break(ctx context.Context, name string, immediate bool) (BreakResult, error) {
	result := C.pawl_break_result{size: C.sizeof_pawl_break_result}
	flags := C.uint(cBool(immediate) * C.PAWL_BREAK_IMMEDIATE)
	err := c.request(ctx, func(handle *C.pawl_client, waitMs C.int64_t) error {
		var args arguments
		cName := args.string(name)
		return args.call(func(e *C.pawl_error) C.int {
			return C.pawl_break(handle, cName, flags, waitMs, &result, e)
		})
	})
	if err != nil {
		return BreakResult{}, named(name, err)
	}

	freeIn := time.Duration(result.free_in_ms) * time.Millisecond
	return BreakResult{result.was_held != 0, C.GoString(&result.holder[0]), int64(result.token), freeIn}, nil
}

func init() {
	fault.Simulate = func(client any, fault int, name string) error {
		return client.(*Client).simulate(C.int(fault), name)
	}
}

func (c *Client) simulate(fault C.int, name string) error {
	err := c.use(func(handle *C.pawl_client) error {
		var args arguments
		cName := args.optionalString(name)
		return args.call(func(e *C.pawl_error) C.int { return C.pawl_simulate(handle, fault, cName, e) })
	})
	for _, lock := range c.grantedLocks() {
		lock.Err() // reports a loss before its event arrives
	}
	return named(name, err)
}

// Close reports all held locks lost, releases them (but see [FixedLease]) and disconnects. Waiting and
// later calls fail with [ErrClosed]. Close waits up to 5 s for the service and 1 s for the log and
// OnEvent. It may be repeated, and returns nil to implement io.Closer.
func (c *Client) Close() error {
	defer c.flush()
	c.closeOnce.Do(func() {
		if c.handle == nil {
			return
		}
		C.pawl_shutdown(c.handle)
		<-c.stopped

		for _, lock := range c.grantedLocks() {
			lock.Unlock()
		}

		c.handleMutex.Lock()
		defer c.handleMutex.Unlock()
		C.pawl_client_unref(c.handle)
		c.handle = nil
	})
	return nil
}

// use keeps the handle alive while the function runs. Close does not wait for the function.
func (c *Client) use(function func(*C.pawl_client) error) error {
	handle := c.ref()
	if handle == nil {
		return errClientClosed
	}

	defer C.pawl_client_unref(handle)
	return function(handle)
}

// ref returns a new reference to the handle, or nil after Close.
func (c *Client) ref() *C.pawl_client {
	c.handleMutex.RLock()
	defer c.handleMutex.RUnlock()

	if c.handle == nil {
		return nil
	}
	return C.pawl_client_ref(c.handle)
}

// request runs a function that blocks in C. See threadLimit.run.
func (c *Client) request(ctx context.Context, send func(*C.pawl_client, C.int64_t) error) error {
	return c.threads.run(ctx, func() error {
		return c.use(func(handle *C.pawl_client) error { return send(handle, timeLeft(ctx, 0)) })
	})
}
