//go:build linux || darwin

package engine

import (
	"cmp"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// HasFiles reports whether file: and the fences of directories work on this system.
const HasFiles = true

// A file is a descriptor of the system.
type file struct {
	fd    int
	names []string // the rest of the last read of a directory
}

func (f *file) close() { outside(func() { unix.Close(f.fd) }) }

// systemFd returns -1 for a descriptor that is not a file, so that the system reports the error.
func systemFd(fd int32) int {
	const workingDirectory = -2
	if f, found := lookup[*file](fd); found {
		return f.fd
	} else if fd == workingDirectory {
		return unix.AT_FDCWD
	}
	return -1
}

// onFile runs a system call that has no other result than its error.
func onFile(fd int32, call func(fd int) error) int32 {
	system := systemFd(fd)
	return blocking(func() (int, error) { return 0, call(system) })
}

const openForReading, openForWriting = 1 << 26, 1 << 28

var openFlags = [...]struct{ wasi, system int }{
	{1 << 0, unix.O_APPEND}, {1 << 1, unix.O_DSYNC}, {1 << 2, unix.O_NONBLOCK}, {1 << 4, unix.O_SYNC},
	{1 << 12, unix.O_CREAT}, {1 << 13, unix.O_DIRECTORY}, {1 << 14, unix.O_EXCL}, {1 << 15, unix.O_TRUNC},
	{1 << 24, unix.O_NOFOLLOW},
}

func (host) Xopen(directory, address, flags, mode int32) int32 {
	path, at := loadText(address), systemFd(directory)
	if path == "/dev/null" {
		return install(nullDevice{})
	}

	systemFlags := unix.O_CLOEXEC | unix.O_NOCTTY
	if flags&openForWriting != 0 && flags&openForReading != 0 {
		systemFlags |= unix.O_RDWR
	} else if flags&openForWriting != 0 {
		systemFlags |= unix.O_WRONLY
	}
	for _, flag := range openFlags {
		if int(flags)&flag.wasi != 0 {
			systemFlags |= flag.system
		}
	}

	fd := blocking(func() (int, error) { return unix.Openat(at, path, systemFlags, uint32(mode)) })
	if fd < 0 {
		return fd
	}
	return install(&file{fd: int(fd)})
}

// --- content ---

func (host) Xread(fd, ret, size int32, offset int64) int32 {
	return transfer(fd, bytesAt(ret, size), offset, unix.Read, unix.Pread)
}

func (host) Xwrite(fd, data, size int32, offset int64) int32 {
	return transfer(fd, bytesAt(data, size), offset, unix.Write, unix.Pwrite)
}

func transfer(
	fd int32, buffer []byte, offset int64,
	next func(int, []byte) (int, error), at func(int, []byte, int64) (int, error),
) int32 {
	system := systemFd(fd)
	return blocking(func() (int, error) {
		if offset < 0 {
			return next(system, buffer)
		}
		return at(system, buffer, offset)
	})
}

func (host) Xseek(fd int32, offset int64, whence int32) int64 {
	return with(fd, func(f *file) int64 {
		f.names = nil
		position, err := unix.Seek(f.fd, offset, int(whence))
		return cmp.Or(int64(status(err)), position)
	})
}

func (host) Xtruncate(fd int32, size int64) int32 {
	return onFile(fd, func(fd int) error { return unix.Ftruncate(fd, size) })
}

func (host) Xsync(fd, onlyData int32) int32 {
	return onFile(fd, func(fd int) error { return syncFile(fd, onlyData != 0) })
}

func (host) Xfile_size_limit() int64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_FSIZE, &limit) != nil {
		return -1
	}
	return int64(limit.Cur)
}

// --- locks ---

func (host) Xflock(fd, operation int32) int32 {
	return onFile(fd, func(fd int) error { return unix.Flock(fd, int(operation)) })
}

func (host) Xlock_range(fd, onlyTests, address int32) int32 {
	types := []int16{unix.F_RDLCK, unix.F_WRLCK, unix.F_UNLCK}
	lock := unix.Flock_t{Type: types[load64(address)], Start: load64(address + 8), Len: load64(address + 16)}
	command := setRangeLock
	if onlyTests != 0 {
		command = testRangeLock
	}

	result := onFile(fd, func(fd int) error { return unix.FcntlFlock(uintptr(fd), command, &lock) })
	store64(address, int64(slices.Index(types, lock.Type)), lock.Start, lock.Len)
	return result
}

// --- attributes ---

func (host) Xstat(directory, address, follows, ret int32) int32 {
	path, flags := loadText(address), unix.AT_SYMLINK_NOFOLLOW*int(1-follows)
	return onFile(directory, func(fd int) (err error) {
		var s unix.Stat_t
		if path == "" {
			err = unix.Fstat(fd, &s)
		} else {
			err = unix.Fstatat(fd, path, &s, flags)
		}
		store64(ret, int64(s.Dev), int64(s.Ino), int64(s.Nlink), int64(s.Mode), int64(s.Uid), int64(s.Gid),
			s.Size, s.Mtim.Nano(), s.Ctim.Nano())
		return err
	})
}

func (host) Xaccess(directory, path, mode int32) int32 {
	return onFile(directory, func(fd int) error {
		return unix.Faccessat(fd, loadText(path), uint32(mode), unix.AT_EACCESS)
	})
}

func (host) Xchmod(fd, mode int32) int32 {
	return onFile(fd, func(fd int) error { return unix.Fchmod(fd, uint32(mode)) })
}

func (host) Xchown(fd, user, group int32) int32 {
	return onFile(fd, func(fd int) error { return unix.Fchown(fd, int(user), int(group)) })
}

func (host) Xbirth(fd int32) (ns int64) {
	onFile(fd, func(fd int) (err error) {
		ns, err = birthTime(fd)
		return err
	})
	return ns
}

func (host) Xfile_system(fd int32) int64 {
	var info unix.Statfs_t
	if result := onFile(fd, func(fd int) error { return unix.Fstatfs(fd, &info) }); result < 0 {
		return int64(result)
	}
	return int64(fileSystemType(&info))
}

// --- names ---

func (host) Xread_link(path, ret, size int32) int32 {
	return blocking(func() (int, error) { return unix.Readlink(loadText(path), bytesAt(ret, size)) })
}

func (host) Xreal_path(address, ret, size int32) int32 {
	return blockingText(ret, size, func() (string, error) {
		// filepath.Abs would remove ".." before the symbolic link in front of it is resolved.
		path := loadText(address)
		if !filepath.IsAbs(path) {
			directory, err := syscall.Getwd()
			if err != nil {
				return "", err
			}
			path = directory + "/" + path
		}
		if err := unix.Stat(path, new(unix.Stat_t)); err != nil {
			return "", err
		}
		return filepath.EvalSymlinks(path)
	})
}

func (host) Xread_directory(fd, ret, size int32) int32 {
	return with(fd, func(f *file) int32 {
		for len(f.names) == 0 {
			buffer := make([]byte, 8<<10)
			n := blocking(func() (int, error) { return unix.ReadDirent(f.fd, buffer) })
			if n <= 0 {
				return n
			}
			_, _, f.names = unix.ParseDirent(buffer[:n], -1, nil)
		}

		name := f.names[0]
		f.names = f.names[1:]
		return storeText(ret, size, name)
	})
}

func (host) Xmake_directory(directory, path, mode int32) int32 {
	return onFile(directory, func(fd int) error { return unix.Mkdirat(fd, loadText(path), uint32(mode)) })
}

func (host) Xlink(fromDirectory, from, toDirectory, to int32) int32 {
	target := systemFd(toDirectory)
	return onFile(fromDirectory, func(fd int) error { return unix.Linkat(fd, loadText(from), target, loadText(to), 0) })
}

func (host) Xrename(fromDirectory, from, toDirectory, to int32) int32 {
	target := systemFd(toDirectory)
	return onFile(fromDirectory, func(fd int) error { return unix.Renameat(fd, loadText(from), target, loadText(to)) })
}

func (host) Xunlink(directory, path int32) int32 {
	return onFile(directory, func(fd int) error { return unix.Unlinkat(fd, loadText(path), 0) })
}
