package engine

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

func reserve(size int) ([]byte, error) {
	address, err := windows.VirtualAlloc(0, uintptr(size), windows.MEM_RESERVE, windows.PAGE_NOACCESS)
	if err != nil {
		return nil, err
	}
	return unsafe.Slice((*byte)(unsafe.Add(nil, address)), size), nil
}

func setAccessible(pages []byte, isAccessible bool) error {
	address, size := uintptr(unsafe.Pointer(&pages[0])), uintptr(len(pages))
	if !isAccessible {
		return windows.VirtualProtect(address, size, windows.PAGE_NOACCESS, new(uint32))
	}
	_, err := windows.VirtualAlloc(address, size, windows.MEM_COMMIT, windows.PAGE_READWRITE)
	return err
}

var start = time.Now()

// Go's monotonic clock is the interrupt time of Windows, which counts sleep.
func systemClock() int64 { return int64(time.Hour + time.Since(start)) }

func isPrivileged() bool { return false }

var socketErrors = map[syscall.Errno]syscall.Errno{
	windows.WSAECONNABORTED:  syscall.ECONNABORTED,
	windows.WSAECONNREFUSED:  syscall.ECONNREFUSED,
	windows.WSAECONNRESET:    syscall.ECONNRESET,
	windows.WSAEHOSTUNREACH:  syscall.EHOSTUNREACH,
	windows.WSAENETUNREACH:   syscall.ENETUNREACH,
	windows.WSAETIMEDOUT:     syscall.ETIMEDOUT,
	windows.WSAEADDRNOTAVAIL: syscall.EADDRNOTAVAIL,

	windows.ERROR_CONNECTION_REFUSED: syscall.ECONNREFUSED,
	windows.ERROR_NETNAME_DELETED:    syscall.ECONNRESET,
	windows.ERROR_PATH_NOT_FOUND:     syscall.ENOENT,
}

func posixErrno(errno syscall.Errno) syscall.Errno {
	if posix, found := socketErrors[errno]; found {
		return posix
	}
	return errno
}

// os/user would ask the domain controller.
func lookupUser(uint32) (name, home string, err error) {
	home, err = os.UserHomeDir()
	return os.Getenv("USERNAME"), filepath.ToSlash(home), err
}

// libpqFiles has the default files of libpq, with their names on Windows.
var libpqFiles = map[string]string{
	".pgpass": "pgpass.conf", ".pg_service.conf": ".pg_service.conf", ".postgresql/root.crt": "root.crt",
	".postgresql/root.crl": "root.crl", ".postgresql/postgresql.crt": "postgresql.crt",
	".postgresql/postgresql.key": "postgresql.key",
}

// systemPath returns "" for a path such as /etc/hosts, because any user can create it on a drive.
func systemPath(path string) string {
	_, profile, _ := lookupUser(0)
	for _, home := range []string{os.Getenv("HOME"), profile} {
		if name, found := strings.CutPrefix(path, home+"/"); found && libpqFiles[name] != "" {
			path = os.Getenv("APPDATA") + "/postgresql/" + libpqFiles[name]
		}
	}
	if path != "" && os.IsPathSeparator(path[0]) && !filepath.IsAbs(path) {
		return ""
	}
	return path
}

// As in libpq for Windows, the directory's ACL is trusted to protect a secret.
func ownership(fs.FileInfo) (user, permissions int64) { return int64(os.Geteuid()), 0o600 }

// --- sockets ---

// Go's sockets always block, so a goroutine reads each of them, and another writes.
const readsDirectly = false

func (s *socket) refresh() { s.watchInBackground() }

// awaitInput runs without the turn.
func (s *socket) awaitInput() {
	buffer := make([]byte, 4<<10)
	n, err := s.conn.Read(buffer)

	turn.Lock()
	defer turn.Unlock()
	s.addInput(buffer[:n], err)
}

func (s *socket) writeDirectly(data []byte) (rest []byte, err error) { return data, nil }
