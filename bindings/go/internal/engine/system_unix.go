//go:build unix

package engine

import (
	"io"
	"syscall"

	"golang.org/x/sys/unix"
)

func reserve(size int) ([]byte, error) {
	return unix.Mmap(-1, 0, size, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
}

func setAccessible(pages []byte, isAccessible bool) error {
	return unix.Mprotect(pages, int(Bool(isAccessible))*(unix.PROT_READ|unix.PROT_WRITE))
}

func posixErrno(errno syscall.Errno) syscall.Errno { return errno }

// --- sockets ---

// A thread can read a socket without blocking.
const readsDirectly = true

var scratch [64 << 10]byte

// readDirectly returns false if there is no input yet.
func (s *socket) readDirectly(fd uintptr) bool {
	if !s.wantsInput() {
		return true
	}

	n, err := unix.Read(int(fd), scratch[:])
	if err == unix.EAGAIN || err == unix.EINTR {
		return false
	} else if n == 0 {
		err = io.EOF
	}
	s.addInput(scratch[:max(n, 0)], err)
	return true
}

func (s *socket) refresh() {
	if !s.wantsInput() {
		return
	}
	s.raw.Control(func(fd uintptr) {
		if s.readDirectly(fd) {
			s.wake()
		}
	})
}

// awaitInput runs without the turn.
func (s *socket) awaitInput() {
	s.raw.Read(func(fd uintptr) bool {
		turn.Lock()
		defer turn.Unlock()
		return s.readDirectly(fd)
	})
}

// writeDirectly returns the data that the system has not accepted.
func (s *socket) writeDirectly(data []byte) (rest []byte, err error) {
	n, err := 0, error(unix.EPIPE)
	s.raw.Control(func(fd uintptr) { n, err = unix.Write(int(fd), data) })
	if err == unix.EAGAIN || err == unix.EINTR {
		return data, nil
	}
	return data[max(n, 0):], err
}
