package engine

import (
	"io/fs"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

var clock struct {
	sync.Mutex
	last    time.Time
	elapsed time.Duration
}

// No clock of FreeBSD is known to count sleep and ignore settings. So a forward step of the wall
// clock counts as sleep, which can end a lease early.
func systemClock() int64 {
	clock.Lock()
	defer clock.Unlock()

	now := time.Now()
	if !clock.last.IsZero() {
		awake, wall := now.Sub(clock.last), now.Round(0).Sub(clock.last)
		if wall-awake < time.Millisecond { // the two clocks are not read at the same instant
			wall = awake
		}
		clock.elapsed += wall
	}
	clock.last = now
	return int64(time.Hour + clock.elapsed)
}

func isPrivileged() bool { return unix.Issetugid() }

func systemPath(path string) string { return path }

func ownership(info fs.FileInfo) (user, permissions int64) {
	return int64(info.Sys().(*syscall.Stat_t).Uid), int64(info.Mode().Perm())
}
