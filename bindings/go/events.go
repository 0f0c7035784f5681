package pawl

import (
	"runtime"

	"example.com/pawl/internal/engine"
)

// The values of enum pawl_event_type.
const (
	eventGranted  = 1
	eventFailed   = 2
	eventLost     = 3
	eventReleased = 6
	eventClosed   = 13
	eventDenied   = 14
)

var problemEvents = map[int32]EventType{4: EventDegraded, 5: EventRecovered, 9: EventRenewalLate, 10: EventWarning}

// eventsPerTurn lets the other threads of the engine run during a burst of events.
const eventsPerTurn = 256

// dispatch delivers the client's events until it is closed.
func (c *Client) dispatch(id int32, hasEvents <-chan struct{}) {
	defer close(c.stopped)
	defer engine.Call(func(t *engine.Thread) { t.Unregister(id) })

	for kinds := make([]int32, 0, eventsPerTurn); ; {
		if len(kinds) < eventsPerTurn {
			<-hasEvents
		}

		kinds = kinds[:0]
		details, _ := call(func(t *engine.Thread) int32 {
			for len(kinds) < eventsPerTurn {
				kind := t.Xgo_next_event(c.handle)
				if kind == 0 {
					break
				}
				kinds = append(kinds, kind)
			}
			return 0
		})

		for _, kind := range kinds {
			if kind == eventClosed {
				return
			}
			c.deliver(kind, &details)
		}
	}
}

// deliver takes the details of one event.
func (c *Client) deliver(kind int32, details *engine.Result) {
	id, token, name, code := int32(details.Number()), details.Number(), details.Text(), Code(details.Number())
	message := details.Texts[0]
	err := takeError(code, details)

	if kind == eventDenied {
		select {
		case c.denied <- struct{}{}:
		default:
		}
		return
	}
	if problemType, found := problemEvents[kind]; found {
		problem := Event{Type: problemType, Name: name, Token: token, Message: message}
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

	switch kind {
	case eventGranted, eventFailed, eventReleased:
		lock.results <- err
	case eventLost:
		if lock.granted.Load() { // otherwise, acquire finds the loss
			loss := lock.check()
			c.records.add(func() { lock.notice(loss) })
		}
	}
}

func (c *Client) register(lock *Lock) {
	c.locksMutex.Lock()
	defer c.locksMutex.Unlock()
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
