// Package fault gives pawltest access to pawl_simulate, which package pawl does not export.
package fault

import "errors"

// The values of enum pawl_fault.
const (
	Loss = iota + 1
	Outage
	Recovery
)

// Simulate takes a *pawl.Client. Package pawl replaces it in a build with libpawl.
var Simulate = func(client any, fault int, name string) error { return errors.ErrUnsupported }
