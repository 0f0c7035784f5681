package engine

import "slices"

// The events of os/poller.h and host.h.
const (
	pollRead       = 0x01
	pollWrite      = 0x04
	pollError      = 0x08
	pollInvalid    = 0x20
	pollPeerClosed = 0x2000
)

type descriptor interface{ close() }

// A pollable is a descriptor for which a thread can wait.
type pollable interface {
	// events returns what is known to be ready. It makes no system call.
	events() uint16

	// refresh asks the system for news, without blocking.
	refresh()

	waiters() *queue
}

func (q *queue) waiters() *queue { return q }

// C treats the first three numbers as the standard streams.
var (
	table     = make([]descriptor, 3)
	freeSlots []int32
)

func install(d descriptor) (fd int32) {
	if n := len(freeSlots); n > 0 {
		fd, freeSlots = freeSlots[n-1], freeSlots[:n-1]
		table[fd] = d
		return fd
	}
	table = append(table, d)
	return int32(len(table) - 1)
}

func lookup[Kind any](fd int32) (d Kind, found bool) {
	if fd >= 0 && int(fd) < len(table) {
		d, found = table[fd].(Kind)
	}
	return d, found
}

// with applies function to a descriptor, or fails if that is of another kind.
func with[Kind any, Number int32 | int64](fd int32, function func(Kind) Number) Number {
	if d, found := lookup[Kind](fd); found {
		return function(d)
	}
	return -errBadDescriptor
}

func (host) Xclose(fd int32) int32 {
	return with(fd, func(d descriptor) int32 {
		table[fd], freeSlots = nil, append(freeSlots, fd)
		d.close()
		return 0
	})
}

// nullDevice is /dev/null. socket_disconnect puts it in the place of a socket.
type nullDevice struct{}

func (nullDevice) close() {}

func (host) Xduplicate(fd, target int32) int32 {
	return with(fd, func(null nullDevice) int32 {
		return with(target, func(d descriptor) int32 {
			table[target] = null
			d.close()
			return target
		})
	})
}

type wakeup struct {
	queue
	isReadable bool
}

func (w *wakeup) close()         { w.wake() }
func (w *wakeup) refresh()       {}
func (w *wakeup) events() uint16 { return uint16(Bool(w.isReadable)) * pollRead }

func (host) Xopen_wakeup() int32 { return install(&wakeup{}) }

func (host) Xset_wakeup(fd, isReadable int32) {
	if w, found := lookup[*wakeup](fd); found {
		if w.isReadable = isReadable != 0; w.isReadable {
			w.wake()
		}
	}
}

// A pollEntry is a struct poll_entry.
type pollEntry []byte

const pollEntrySize = 8

func (e pollEntry) fd() int32      { return int32(order.Uint32(e)) }
func (e pollEntry) wanted() uint16 { return order.Uint16(e[4:]) | pollError }

// update stores and returns the events that are ready.
func (e pollEntry) update(refreshes bool) (ready uint16) {
	if d, found := lookup[pollable](e.fd()); found {
		if refreshes && d.events()&e.wanted() == 0 {
			d.refresh()
		}
		ready = d.events() & e.wanted()
	} else if e.fd() >= 0 {
		ready = pollInvalid
	}
	order.PutUint16(e[6:], ready)
	return ready
}

func countReady(entries []byte, refreshes bool) (n int32) {
	for entry := range slices.Chunk(entries, pollEntrySize) {
		n += Bool(pollEntry(entry).update(refreshes) != 0)
	}
	return n
}

func (host) Xpoll(address, n, timeoutMs int32) int32 {
	entries, until := bytesAt(address, n*pollEntrySize), deadlineAfter(timeoutMs)
	for timeoutMs != 0 && countReady(entries, false) == 0 {
		current.await(entries, until)
		if countReady(entries, false) > 0 || until != never && now() >= until {
			break
		}
	}
	return countReady(entries, true)
}

// await sleeps until one of the entries may have changed.
func (t *Thread) await(entries []byte, until int64) {
	queues, sockets := make([]*queue, 0, 8), make([]*socket, 0, 8)
	for entry := range slices.Chunk(entries, pollEntrySize) {
		d, found := lookup[pollable](pollEntry(entry).fd())
		if !found {
			continue
		}

		d.waiters().add(t)
		queues = append(queues, d.waiters())
		if s, isSocket := d.(*socket); isSocket && pollEntry(entry).wanted()&(pollRead|pollPeerClosed) != 0 {
			sockets = append(sockets, s)
		}
	}

	t.sleep(until, sockets...)
	for _, q := range queues {
		q.remove(t)
	}
}
