package engine

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	setRangeLock  = unix.F_OFD_SETLK
	testRangeLock = unix.F_OFD_GETLK
	aclAttribute  = "system.posix_acl_access"
)

func systemClock() int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		panic(err)
	}
	return now.Nano()
}

func isPrivileged() bool {
	const secure = 23 // AT_SECURE
	vector, err := unix.Auxv()
	return err != nil || !slices.Contains(vector, [2]uintptr{secure, 0})
}

func bootID() (string, error) {
	content, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(content)), err
}

func setUserTimeout(fd uintptr, ms int) {
	unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, ms)
}

func keepAliveSilence(fd uintptr) (ms int32) {
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.Probes == 0 {
		return 0
	}
	return int32(min(info.Last_ack_recv, info.Last_data_recv))
}

func syncFile(fd int, onlyData bool) error {
	if onlyData {
		return unix.Fdatasync(fd)
	}
	return unix.Fsync(fd)
}

func birthTime(fd int) (ns int64, err error) {
	var info unix.Statx_t
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &info)
	if err != nil || info.Mask&unix.STATX_BTIME == 0 {
		return 0, err
	}
	return info.Btime.Sec*1e9 + int64(info.Btime.Nsec), nil
}

func fileSystemType(info *unix.Statfs_t) uint32 { return uint32(info.Type) }

func (host) Xget_acl(fd, ret, size int32) int32 {
	system := systemFd(fd)
	return blocking(func() (int, error) {
		n, err := unix.Fgetxattr(system, aclAttribute, bytesAt(ret, size))
		if err == unix.ENODATA {
			return 0, unix.ENOMSG // see libc.h
		}
		return n, err
	})
}

func (host) Xset_acl(fd, data, size int32) int32 {
	return onFile(fd, func(fd int) error {
		if data == 0 {
			return unix.Fremovexattr(fd, aclAttribute)
		}
		return unix.Fsetxattr(fd, aclAttribute, bytesAt(data, size), 0)
	})
}
