// Package engine runs libpawl, which has been compiled to WebAssembly and translated to Go. It
// implements src/os/wasm/host.h, where each function is described. The method XNAME of the type host
// is the function NAME of that header.
//
// # Threads
//
// A thread of C is a goroutine with its own C stack. One mutex, the turn, admits one thread at a time
// to the C code. It also protects all state of this package, except a [Deadline]. A function of the
// host gives up the turn whenever it could block. To C, that looks like preemption in a system call.
//
// # Memory
//
// All clients of a process share one instance of the module. Its memory is a range of addresses that
// is reserved once, outside Go's heap, and becomes accessible as it grows. It never moves, so a system
// call can use it without the turn. The lowest addresses and those below each stack stay
// inaccessible. A null pointer or an overflow therefore faults, as it does in a native build.
//
// # Waiting
//
// A descriptor is an index into a table of this package. A thread that polls joins the queue of each
// descriptor, and sleeps until one of them changes. If it expects input on a socket, it sleeps in Go's
// network poller, so that a reply needs no second goroutine. Its other sockets get a goroutine each.
// Before a poll reports a timeout, it reads all of its sockets itself, so that a starved goroutine does
// not hide a reply. On Windows and with MySQL's driver, only goroutines can read.
package engine

import (
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/pawl/internal/libpawl"
)

const (
	stackSize = 128 << 10
	never     = math.MaxInt64

	// Go's timers stop during a suspend, so a wait with a timeout reads the clock this often.
	suspendCheck = 100 * time.Millisecond
)

var (
	turn         sync.Mutex
	module       *libpawl.Module
	stackPointer *int32
	initialStack int32 // the module's own stack, which is used only to allocate another
	errnoAddress int32
	current      *Thread
	idle         []*Thread
	futexes      = map[int32]queue{}
)

type host struct{}

// A Thread calls the functions of the module. It is valid only during [Call].
type Thread struct {
	*libpawl.Module
	Error int32 // the address of a pawl_error

	stackTop    int32
	self        int32 // for pthread_self
	allocations []int32
	result      Result

	wakeup  chan struct{}
	timer   *time.Timer
	watched *socket // the socket on which the thread sleeps, if any
}

// A Result has what the C functions of one [Call] have yielded.
type Result struct {
	Numbers []int64
	Texts   []string
}

// Number removes and returns the first number.
func (r *Result) Number() (number int64) {
	number, r.Numbers = r.Numbers[0], r.Numbers[1:]
	return number
}

// Text removes and returns the first text.
func (r *Result) Text() (text string) {
	text, r.Texts = r.Texts[0], r.Texts[1:]
	return text
}

func (host) Xyield_number(number int64) {
	current.result.Numbers = append(current.result.Numbers, number)
}

func (host) Xyield_text(text int32) {
	current.result.Texts = append(current.result.Texts, loadText(text))
}

// Take returns what has been yielded since the last Take.
func (t *Thread) Take() (result Result) {
	result, t.result = t.result, Result{}
	return result
}

// Call runs function with the turn. The function must not block, except in the module. Call returns
// false if the function has stopped at a text that contains a NUL.
//
// A trap ends the process. An application that recovered would keep locks that nobody renews.
func Call(function func(*Thread)) (ok bool) {
	var t *Thread
	defer func() {
		switch failure := recover(); failure {
		case nil, containsNUL{}:
			t.leave()
		default:
			fmt.Fprintf(os.Stderr, "pawl: fatal error in the engine: %v\n\n%s", failure, debug.Stack())
			os.Exit(2)
		}
	}()

	t = enter()
	function(t)
	return true
}

func enter() *Thread {
	turn.Lock()
	if module == nil {
		instantiate()
	}

	if n := len(idle); n > 0 {
		current, idle = idle[n-1], idle[:n-1]
	} else {
		*stackPointer = initialStack
		current = &Thread{Module: module, Error: require(module.Xgo_new_error()), stackTop: newStack()}
	}
	current.self = current.stackTop
	*stackPointer = current.stackTop
	return current
}

func (t *Thread) leave() {
	for _, address := range t.allocations {
		module.Xfree(address)
	}
	t.allocations, t.result = t.allocations[:0], Result{}
	idle = append(idle, t)
	turn.Unlock()
}

func instantiate() {
	module = libpawl.New(host{}, host{}, host{})
	protect(0)
	module.X_initialize()
	stackPointer, errnoAddress = module.X__stack_pointer(), module.Xerrno_address()
	initialStack = *stackPointer
}

// outside runs function while other threads have the turn.
func outside(function func()) {
	self, top, errno := current, *stackPointer, load32(errnoAddress)
	turn.Unlock()
	function()
	turn.Lock()
	current, *stackPointer = self, top
	store32(errnoAddress, errno)
}

// --- arguments, which are freed at the end of the call ---

type containsNUL struct{}

// Bytes copies data into the module, and appends a NUL.
func (t *Thread) Bytes(data []byte) int32 {
	address := require(module.Xmalloc(int32(len(data) + 1)))
	t.allocations = append(t.allocations, address)
	target := bytesAt(address, int32(len(data)+1))
	target[copy(target, data)] = 0
	return address
}

// Text copies text into the module. If C would truncate it, the call ends here.
func (t *Thread) Text(text string) int32 {
	if strings.IndexByte(text, 0) >= 0 {
		panic(containsNUL{})
	}
	return t.Bytes([]byte(text))
}

// OptionalText returns a null pointer for "".
func (t *Thread) OptionalText(text string) int32 {
	if text == "" {
		return 0
	}
	return t.Text(text)
}

// Texts returns an array of pointers.
func (t *Thread) Texts(texts []string) int32 {
	if len(texts) == 0 {
		return 0
	}

	var array []byte
	for _, text := range texts {
		array = order.AppendUint32(array, uint32(t.Text(text)))
	}
	return t.Bytes(array)
}

// Bool converts a value for C.
func Bool(value bool) int32 {
	if value {
		return 1
	}
	return 0
}

// --- waiting ---

// A queue has the threads that wait for one thing.
type queue []*Thread

func (q *queue) add(t *Thread) { *q = append(*q, t) }

func (q *queue) remove(t *Thread) {
	i := slices.Index(*q, t)
	*q = slices.Delete(*q, i, i+1)
}

func (q queue) wake() { q.wakeAllBut(nil) }

func (q queue) wakeAllBut(awake *Thread) {
	for _, t := range q {
		switch {
		case t == awake:
		case t.watched != nil:
			t.watched.interrupt()
		default:
			select {
			case t.wakeup <- struct{}{}:
			default:
			}
		}
	}
}

// sleep waits until a queue wakes the thread, or one of the sockets has input. It may return early.
func (t *Thread) sleep(until int64, sockets ...*socket) {
	limit := time.Duration(never)
	if until != never {
		limit = min(time.Duration(until-now()), suspendCheck)
	}

	for _, s := range sockets {
		if t.watched == nil && s.claim() {
			t.watched = s
		} else {
			s.watchInBackground()
		}
	}
	if s := t.watched; s != nil {
		s.watch(t, limit)
		t.watched = nil
		return
	}

	// A database's fence may run inside testing/synctest, but never sleeps. A channel that it created
	// would belong to the bubble.
	if t.wakeup == nil {
		t.wakeup, t.timer = make(chan struct{}, 1), time.NewTimer(never)
	}
	t.timer.Reset(limit)
	outside(func() {
		select {
		case <-t.wakeup:
		case <-t.timer.C:
		}
	})
	t.timer.Stop()
}

func deadlineAfter(timeoutMs int32) int64 {
	if timeoutMs < 0 {
		return never
	}
	return now() + int64(timeoutMs)*int64(time.Millisecond)
}

func (host) Xwait(address, timeoutMs int32) {
	t := current
	futexes[address] = append(futexes[address], t)
	t.sleep(deadlineAfter(timeoutMs))

	rest := futexes[address]
	rest.remove(t)
	futexes[address] = rest
	if len(rest) == 0 {
		delete(futexes, address)
	}
}

func (host) Xwake(address int32) { futexes[address].wake() }

func (host) Xspawn(thread int32) int32 {
	go Call(func(t *Thread) {
		t.self = thread
		t.Xrun_thread(thread)
	})
	return 0
}

func (host) Xself() int32 { return current.self }
