// Package pawltest causes failures in an application's tests. It needs a client with the URL "mem:",
// and otherwise fails with [pawl.ErrUnsupported].
//
// Clients and guards with the same URL share one service. Give each parallel test its own, as in
// "mem:checkout".
package pawltest

import (
	"example.com/pawl"
	"example.com/pawl/internal/fault"
)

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
