package engine

import (
	"errors"
	"io/fs"
	"os/user"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// F_OFD_SETLK and F_OFD_GETLK of sys/fcntl.h.
const setRangeLock, testRangeLock = 90, 92

// CLOCK_MONOTONIC_RAW counts sleep, unlike on Linux.
func systemClock() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &now); err != nil {
		panic(err)
	}
	return now.Nano()
}

func isPrivileged() bool { return unix.Issetugid() }

func lookupUser(id uint32) (name, home string, err error) {
	entry, err := user.LookupId(strconv.FormatUint(uint64(id), 10))
	if errors.As(err, new(user.UnknownUserIdError)) {
		return "", "", fs.ErrNotExist
	} else if err != nil {
		return "", "", err
	}
	return entry.Username, entry.HomeDir, nil
}

func bootID() (string, error) { return unix.Sysctl("kern.bootsessionuuid") }

// fsync leaves the data in the drive's cache. Only a file system without F_FULLFSYNC gets it.
func syncFile(fd int, _ bool) error {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_FULLFSYNC, 0)
	if err == unix.ENOTSUP || err == unix.ENOTTY || err == unix.EINVAL {
		return unix.Fsync(fd)
	}
	return err
}

func birthTime(fd int) (ns int64, err error) {
	var info unix.Stat_t
	err = unix.Fstat(fd, &info)
	return max(info.Btim.Nano(), 0), err
}

// fileSystemType follows src/os/darwin/mount.c, and returns a type of Linux that is of the same kind.
func fileSystemType(info *unix.Statfs_t) uint32 {
	const ext4, tmpfs, fuse = 0xEF53, 0x01021994, 0x65735546
	name := strings.ToLower(unix.ByteSliceToString(info.Fstypename[:]))
	if info.Flags&unix.MNT_LOCAL == 0 || strings.Contains(name, "fuse") || strings.Contains(name, "virtio") {
		return fuse
	}
	return map[string]uint32{"apfs": ext4, "hfs": ext4, "tmpfs": tmpfs}[name]
}

// Only a C library can copy the ACLs of macOS.
func (host) Xget_acl(int32, int32, int32) int32 { return -errUnsupported }
func (host) Xset_acl(int32, int32, int32) int32 { return -errUnsupported }
