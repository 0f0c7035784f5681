//go:build !linux && !darwin

package engine

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// HasFiles reports whether file: and the fences of directories work on this system. Here the module
// only reads passwords, certificates and settings.
const HasFiles = false

type file struct{ *os.File }

func (f file) close() { f.Close() }

func (host) Xopen(_, path, flags, _ int32) int32 {
	const openForWriting = 1 << 28
	if loadText(path) == "/dev/null" {
		return install(nullDevice{})
	} else if flags&openForWriting != 0 {
		return -errUnsupported
	}

	var f file
	result := blocking(func() (_ int, err error) {
		f.File, err = os.Open(systemPath(loadText(path)))
		return 0, err
	})
	if result < 0 {
		return result
	}
	return install(f)
}

func (host) Xread(fd, ret, size int32, offset int64) int32 {
	return with(fd, func(f file) int32 {
		return blocking(func() (n int, err error) {
			if offset < 0 {
				n, err = f.Read(bytesAt(ret, size))
			} else {
				n, err = f.ReadAt(bytesAt(ret, size), offset)
			}
			if err == io.EOF {
				return n, nil
			}
			return n, err
		})
	})
}

func (host) Xstat(fd, address, _, ret int32) int32 {
	const regular, directory, pipe = 0o100000, 0o40000, 0o10000
	f, _ := lookup[file](fd)
	return blocking(func() (_ int, err error) {
		var info fs.FileInfo
		if path := loadText(address); path == "" {
			info, err = f.Stat()
		} else {
			info, err = os.Stat(systemPath(path))
		}
		if err != nil {
			return 0, err
		}

		user, mode := ownership(info)
		mode |= map[fs.FileMode]int64{0: regular, fs.ModeDir: directory, fs.ModeNamedPipe: pipe}[info.Mode().Type()]
		store64(ret, 0, 0, 1, mode, user, 0, info.Size(), info.ModTime().UnixNano(), info.ModTime().UnixNano())
		return 0, nil
	})
}

func (host) Xaccess(_, path, _ int32) int32 {
	return blocking(func() (int, error) {
		_, err := os.Stat(systemPath(loadText(path)))
		return 0, err
	})
}

func bootID() (string, error) { return "", errors.ErrUnsupported }

func (host) Xbirth(int32) int64      { return 0 }
func (host) Xfile_size_limit() int64 { return -1 }

func (host) Xwrite(int32, int32, int32, int64) int32   { return -errUnsupported }
func (host) Xseek(int32, int64, int32) int64           { return -errUnsupported }
func (host) Xtruncate(int32, int64) int32              { return -errUnsupported }
func (host) Xsync(int32, int32) int32                  { return -errUnsupported }
func (host) Xflock(int32, int32) int32                 { return -errUnsupported }
func (host) Xlock_range(int32, int32, int32) int32     { return -errUnsupported }
func (host) Xchmod(int32, int32) int32                 { return -errUnsupported }
func (host) Xchown(int32, int32, int32) int32          { return -errUnsupported }
func (host) Xget_acl(int32, int32, int32) int32        { return -errUnsupported }
func (host) Xset_acl(int32, int32, int32) int32        { return -errUnsupported }
func (host) Xfile_system(int32) int64                  { return -errUnsupported }
func (host) Xread_link(int32, int32, int32) int32      { return -errUnsupported }
func (host) Xreal_path(int32, int32, int32) int32      { return -errUnsupported }
func (host) Xread_directory(int32, int32, int32) int32 { return -errUnsupported }
func (host) Xmake_directory(int32, int32, int32) int32 { return -errUnsupported }
func (host) Xlink(int32, int32, int32, int32) int32    { return -errUnsupported }
func (host) Xrename(int32, int32, int32, int32) int32  { return -errUnsupported }
func (host) Xunlink(int32, int32) int32                { return -errUnsupported }
