//go:build linux || darwin

package pawl

/*
#include <fcntl.h>
#include <pawl.h>

static int duplicate(int fd) {
    return fcntl(fd, F_DUPFD_CLOEXEC, 0);
}

// Clears `user`, because Go does not allow an integer in a pointer field.
static int next_event(pawl_client *client, pawl_event *event, uintptr_t *id) {
    pawl_event next = PAWL_EVENT_INIT;
    int found = pawl_next_event(client, &next);

    *id = (uintptr_t)next.user;
    next.user = NULL;
    *event = next;
    return found;
}
*/
import "C"

import (
	"os"
	"runtime"
	"syscall"
)

// startDispatcher starts the goroutine that delivers events. It sleeps in Go's network poller.
func (c *Client) startDispatcher(handle *C.pawl_client) error {
	file, err := duplicate(C.pawl_event_fd(handle))
	if err != nil {
		return err
	}
	poller, err := file.SyscallConn()
	if err != nil {
		file.Close()
		return err
	}

	var event C.pawl_event
	var id C.uintptr_t
	drain := func(uintptr) (closed bool) {
		for C.next_event(handle, &event, &id) != 0 {
			if event._type == C.PAWL_EVENT_CLOSED {
				return true
			}
			c.deliver(uintptr(id), &event)
		}
		return false
	}

	go func() {
		defer close(c.stopped)
		defer file.Close()

		// Without the poller, no holder would learn of a loss.
		if poller.Read(drain) != nil {
			C.pawl_shutdown(handle)
			drain(0)
		}
	}()
	return nil
}

func duplicate(original C.int) (*os.File, error) {
	if original < 0 {
		return nil, syscall.EMFILE
	}

	fd, err := C.duplicate(original)
	if fd < 0 {
		return nil, err
	}
	if err := syscall.SetNonblock(int(fd), true); err != nil {
		syscall.Close(int(fd))
		return nil, err
	}
	return os.NewFile(uintptr(fd), "pawl events"), nil
}

var problemEvents = map[C.int]EventType{
	C.PAWL_EVENT_DEGRADED:     EventDegraded,
	C.PAWL_EVENT_RECOVERED:    EventRecovered,
	C.PAWL_EVENT_RENEWAL_LATE: EventRenewalLate,
	C.PAWL_EVENT_WARNING:      EventWarning,
}

func (c *Client) deliver(id uintptr, event *C.pawl_event) {
	if event._type == C.PAWL_EVENT_DENIED {
		select {
		case c.denied <- struct{}{}:
		default:
		}
		return
	}
	if kind, found := problemEvents[event._type]; found {
		name, message := C.GoString(C.pawl_name(event.lock)), C.GoString(&event.message[0])
		problem := Event{Type: kind, Name: name, Token: int64(event.token), Message: message}
		c.notify(problem)
		c.records.add(func() { c.logEvent(problem) })
		return
	}

	c.locksMutex.Lock()
	lock := c.locks[id]
	c.locksMutex.Unlock()
	if lock == nil {
		return
	}

	switch event._type {
	case C.PAWL_EVENT_GRANTED, C.PAWL_EVENT_FAILED, C.PAWL_EVENT_RELEASED:
		lock.results <- resultError(event.code, &event.message[0], &event.holder[0], event.reason)
	case C.PAWL_EVENT_LOST:
		if lock.granted.Load() { // otherwise, acquire finds the loss
			loss := lock.check()
			c.records.add(func() { lock.notice(loss) })
		}
	}
}

func (c *Client) register(lock *Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()

	c.lastID++
	lock.id = c.lastID
	c.locks[lock.id] = lock
}

func (c *Client) unregister(lock *Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()
	delete(c.locks, lock.id)
}

// forget leaves a lost lock to the garbage collector, because it may never be unlocked. It is not
// freed at once, since the rest of its grant protects the holder while that stops.
func (c *Client) forget(lock *Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()

	if !lock.releasing {
		delete(c.locks, lock.id)
		runtime.SetFinalizer(lock, (*Lock).free)
	}
}

// expectRelease lets the lock receive the result of its release, even after a loss.
func (c *Client) expectRelease(lock *Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()

	lock.releasing = true
	c.locks[lock.id] = lock
}

func (c *Client) grantedLocks() (locks []*Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()

	for _, lock := range c.locks {
		if lock.granted.Load() {
			locks = append(locks, lock)
		}
	}
	return locks
}
