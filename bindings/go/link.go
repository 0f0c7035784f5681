//go:build linux || darwin

package pawl

// The script "package" replaces this file with one that names the bundled archives.

// #cgo pkg-config: libpawl
import "C"
