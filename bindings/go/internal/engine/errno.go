package engine

import (
	"errors"
	"io/fs"
	"syscall"
)

// The errno values of WASI that the host reports by itself.
const (
	errDenied        = 2
	errAgain         = 6
	errBadDescriptor = 8
	errInProgress    = 26
	errIO            = 29
	errNotFound      = 44
	errNotConnected  = 53
	errUnsupported   = 58
	errProtocol      = 65
)

// wasiErrno has the system's errors that files and sockets can cause.
var wasiErrno = map[syscall.Errno]int32{
	syscall.EACCES: 2, syscall.EADDRNOTAVAIL: 4, syscall.EAFNOSUPPORT: 5, syscall.EAGAIN: 6,
	syscall.EBADF: 8, syscall.EBUSY: 10, syscall.ECONNABORTED: 13, syscall.ECONNREFUSED: 14,
	syscall.ECONNRESET: 15, syscall.EDQUOT: 19, syscall.EEXIST: 20, syscall.EFBIG: 22,
	syscall.EHOSTUNREACH: 23, syscall.EINTR: 27, syscall.EINVAL: 28, syscall.EISDIR: 31,
	syscall.ELOOP: 32, syscall.EMFILE: 33, syscall.EMLINK: 34, syscall.ENAMETOOLONG: 37,
	syscall.ENETDOWN: 38, syscall.ENETUNREACH: 40, syscall.ENFILE: 41, syscall.ENOBUFS: 42,
	syscall.ENODEV: 43, syscall.ENOENT: 44, syscall.ENOLCK: 46, syscall.ENOMEM: 48,
	syscall.ENOMSG: 49, syscall.ENOSPC: 51, syscall.ENOSYS: 52, syscall.ENOTCONN: 53,
	syscall.ENOTDIR: 54, syscall.ENOTEMPTY: 55, syscall.ENOTSUP: 58, syscall.ENXIO: 60,
	syscall.EOVERFLOW: 61, syscall.EPERM: 63, syscall.EPIPE: 64, syscall.ERANGE: 68,
	syscall.EROFS: 69, syscall.ESPIPE: 70, syscall.ESTALE: 72, syscall.ETIMEDOUT: 73,
	syscall.ETXTBSY: 74, syscall.EXDEV: 75,
}

// status returns 0, or the negative errno value of WASI. Only TLS fails without a system's error.
func status(err error) int32 {
	var errno syscall.Errno
	switch {
	case err == nil:
		return 0
	case errors.As(err, &errno) && wasiErrno[posixErrno(errno)] != 0:
		return -wasiErrno[posixErrno(errno)]
	case errors.Is(err, fs.ErrNotExist):
		return -errNotFound
	case errors.Is(err, fs.ErrPermission):
		return -errDenied
	case errors.Is(err, errors.ErrUnsupported):
		return -errUnsupported
	case errno != 0:
		return -errIO
	}
	return -errProtocol
}

// count returns n, or the status of an error.
func count(n int, err error) int32 {
	if err != nil {
		return status(err)
	}
	return int32(n)
}

// blocking runs a system call without the turn, and returns its count or status.
func blocking(call func() (int, error)) int32 {
	var n int
	var err error
	outside(func() {
		for n, err = call(); err == syscall.EINTR; {
			n, err = call()
		}
	})
	return count(n, err)
}

// blockingText is like blocking, for a call whose result is a text.
func blockingText(ret, size int32, call func() (string, error)) int32 {
	return blocking(func() (int, error) {
		text, err := call()
		return int(storeText(ret, size, text)), err
	})
}
