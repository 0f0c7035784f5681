//go:build !linux

package engine

// Only Linux has these options. pawl's own timeouts apply on all systems.

func setUserTimeout(uintptr, int)    {}
func keepAliveSilence(uintptr) int32 { return 0 }
