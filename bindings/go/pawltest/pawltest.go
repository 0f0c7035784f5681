// Package pawltest causes failures in an application's tests. It needs a client with a "mem:" URL,
// such as that of [URL], and otherwise fails with [pawl.ErrUnsupported].
package pawltest

import (
	"fmt"
	"sync/atomic"

	"example.com/pawl"
	"example.com/pawl/internal/fault"
)

var services atomic.Int64

// URL returns the URL of a new, empty service inside the process. Clients that open it
// share that service. A fixed URL would keep its outage and its records for the next test.
func URL() string {
	return fmt.Sprint("mem:pawltest-", services.Add(1))
}

// Lose revokes the lock name from all of its holders. When it returns, client has logged its losses
// and cancelled their contexts. It fails with [pawl.ErrInvalid] if the lock is not held.
func Lose(client *pawl.Client, name string) error {
	return fault.Simulate(client, fault.Loss, name)
}

// SetReachable starts or ends an outage of the client's service.
func SetReachable(client *pawl.Client, reachable bool) error {
	if reachable {
		return fault.Simulate(client, fault.Recovery, "")
	}
	return fault.Simulate(client, fault.Outage, "")
}
