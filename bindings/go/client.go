package pawl

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/pawl/internal/engine"
	"example.com/pawl/internal/fault"
)

// maxRequestThreads applies to requests such as Verify. Lock and Unlock need no thread of their own.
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

	handle int32 // 0 after Close; protected by the engine's turn

	// Events carry the ID of a lock.
	locksMutex sync.Mutex
	locks      map[int32]*Lock
}

// Open creates a client for a URL such as "file:" or "redis://host" (see pawl-url(7)). The client
// connects on first use. Open fails with [ErrInvalid], [ErrUnsupported] or [ErrUnsafe].
func (config Config) Open(url string) (*Client, error) {
	if err := refuseBubble(); err != nil {
		return nil, err
	}

	if !engine.HasFiles && strings.HasPrefix(strings.ToLower(url), "file:") {
		return nil, errNoFiles
	}
	password, err := readPassword(config.Password)
	if err != nil {
		return nil, err
	}

	var id int32
	hasEvents := make(chan struct{}, 1)
	result, err := call(func(t *engine.Thread) int32 {
		cURL, cPassword, label := t.Text(url), password.copyTo(t), t.OptionalText(config.Label)
		id = t.Register(hasEvents)
		code := t.Xgo_open(cURL, cPassword, label, milliseconds(config.TTL), milliseconds(config.Margin),
			int64(config.MaxPending), engine.Bool(config.ForCorrectness), engine.Bool(config.Fenced), id, t.Error)
		if code != 0 {
			t.Unregister(id)
		}
		return code
	})
	if err != nil {
		return nil, err
	}

	client := &Client{
		reporter: reporter{logger: config.Logger, onEvent: config.OnEvent},
		denied:   make(chan struct{}, 1),
		backend:  result.Text(),
		threads:  make(threadLimit, maxRequestThreads),
		stopped:  make(chan struct{}),
		handle:   int32(result.Number()),
		locks:    map[int32]*Lock{},
	}
	go client.dispatch(id, hasEvents)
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
	_, err := c.request(ctx, func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xpawl_connect(handle, waitMs, t.Error)
	})
	return err
}

// Break revokes the lock name from its holder, whichever process that is (see pawl-break(1)).
// Most backends then keep the lock unavailable for the rest of its TTL, so that the holder has time
// to stop, unless immediate is set. Files and Redlock fail with [ErrUnsupported], and so does a key
// that another program has written on Redis or etcd.
func (c *Client) Break(ctx context.Context, name string, immediate bool) (BreakResult, error) {
	result, err := c.request(ctx, func(t *engine.Thread, handle int32, waitMs int64) int32 {
		return t.Xgo_break(handle, t.Text(name), engine.Bool(immediate), waitMs, t.Error)
	})
	if err != nil {
		return BreakResult{}, named(name, err)
	}
	return BreakResult{
		result.Number() != 0, result.Text(), result.Number(), time.Duration(result.Number()) * time.Millisecond,
	}, nil
}

func init() {
	fault.Simulate = func(client any, fault int, name string) error {
		return client.(*Client).simulate(int32(fault), name)
	}
}

func (c *Client) simulate(fault int32, name string) error {
	_, err := c.call(func(t *engine.Thread, handle int32) int32 {
		return t.Xpawl_simulate(handle, fault, t.OptionalText(name), t.Error)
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
		if c.stopped == nil {
			return
		}
		engine.Call(func(t *engine.Thread) { t.Xpawl_shutdown(c.handle) })
		<-c.stopped

		for _, lock := range c.grantedLocks() {
			lock.Unlock()
		}

		engine.Call(func(t *engine.Thread) {
			handle := c.handle
			c.handle = 0
			t.Xpawl_client_unref(handle)
		})
	})
	return nil
}

// call keeps the handle alive while the function runs. Close does not wait for the function.
func (c *Client) call(function func(t *engine.Thread, handle int32) int32) (engine.Result, error) {
	isClosed := false
	result, err := call(func(t *engine.Thread) int32 {
		if isClosed = c.handle == 0; isClosed {
			return 0
		}

		handle := t.Xpawl_client_ref(c.handle)
		defer t.Xpawl_client_unref(handle)
		return function(t, handle)
	})
	if isClosed {
		err = errClientClosed
	}
	return result, err
}

// request runs a function that blocks. See threadLimit.run.
func (c *Client) request(ctx context.Context, send request) (engine.Result, error) {
	return c.threads.run(ctx, func() (engine.Result, error) {
		return c.call(func(t *engine.Thread, handle int32) int32 { return send(t, handle, timeLeft(ctx, 0)) })
	})
}

// A request calls libpawl with the handle of a client or a lock.
type request func(t *engine.Thread, handle int32, waitMs int64) int32
