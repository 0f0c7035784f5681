package engine

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"
)

func (host) Xtext(which, ret, size int32) int32 {
	program := func() (string, error) { return filepath.Base(append(os.Args, "")[0]), nil }
	directory := func() (string, error) {
		path, err := syscall.Getwd() // os.Getwd would return the symbolic links of $PWD
		return filepath.ToSlash(path), err
	}
	return blockingText(ret, size, [...]func() (string, error){os.Hostname, program, directory, bootID}[which])
}

func (host) Xvariable(name, ret, size int32) int32 {
	if value, found := os.LookupEnv(loadText(name)); found {
		return storeText(ret, size, value)
	}
	return -errNotFound
}

func (host) Xuser(id, ret, size int32) int32 {
	return blockingText(ret, size, func() (string, error) {
		name, home, err := lookupUser(uint32(id))
		return name + "\x00" + home, err
	})
}

func (host) Xnumber(which int32) int32 {
	privileged := func() int { return int(Bool(isPrivileged())) }
	system := func() int { return map[string]int{"darwin": 1, "windows": 2}[runtime.GOOS] }
	return int32([...]func() int{os.Getpid, os.Getuid, os.Geteuid, os.Getgid, os.Getegid, privileged, system}[which]())
}

// --- time zones ---

// The application can replace time.Local, but only after this package has been initialized.
var systemZone, zone = time.Local, time.UTC

func (host) Xload_zone(ret, size int32) int32 {
	var loaded *time.Location
	var err error
	name, isSet := os.LookupEnv("TZ")
	outside(func() { loaded, err = loadZone(name, isSet) })
	if err != nil {
		storeText(ret, size, fmt.Sprintf("'%.100s'", name))
		return 0
	}
	zone = loaded
	return 1
}

func (host) Xzone_offset(at int64) int32 {
	_, offset := time.Unix(at, 0).In(zone).Zone()
	return int32(offset)
}

// loadZone follows tzset(3).
func loadZone(name string, isSet bool) (*time.Location, error) {
	if !isSet {
		if _, err := os.Lstat("/etc/localtime"); err != nil || runtime.GOOS == "windows" {
			return systemZone, nil
		}
		name = "/etc/localtime"
	}

	path := strings.TrimPrefix(name, ":")
	if directory := os.Getenv("TZDIR"); directory != "" && path != "" && !filepath.IsAbs(path) {
		path = filepath.Join(directory, path)
	}
	if filepath.IsAbs(path) {
		if content, err := os.ReadFile(path); err == nil {
			return time.LoadLocationFromTZData(name, content)
		}
	} else if location, err := time.LoadLocation(path); err == nil && path != "Local" {
		return location, nil
	}
	return zoneFromRule(name)
}

// zoneFromRule reads a rule such as JST-9. Package time parses those only as the footer of a file
// (RFC 8536). If the rule is invalid, it applies the file's only type of time, which has no name.
func zoneFromRule(rule string) (*time.Location, error) {
	const oneType = "\x00\x00\x00\x01\x00\x00\x00\x01" + "\x00\x00\x00\x00\x00\x00" + "\x00"
	block := "TZif2" + strings.Repeat("\x00", 15+4*4) + oneType

	location, err := time.LoadLocationFromTZData(rule, []byte(block+block+"\n"+rule+"\n"))
	if err != nil {
		return nil, err
	}
	if name, _ := time.Unix(0, 0).In(location).Zone(); name == "" {
		return nil, syscall.EINVAL
	}
	return location, nil
}

// --- the calls of wasi-libc, which return a positive errno value ---

func (host) Xclock_time_get(clock int32, _ int64, ret int32) int32 {
	const realTime = 0
	if clock == realTime {
		store64(ret, time.Now().UnixNano())
	} else {
		store64(ret, now())
	}
	return 0
}

func (host) Xrandom_get(ret, size int32) int32 {
	rand.Read(bytesAt(ret, size))
	return 0
}

// Only a failed assertion and libpq's warnings write to a stream.
func (host) Xfd_write(_, vectors, n, ret int32) int32 {
	var text []byte
	for f := (fields{vectors}); n > 0; n-- {
		text = append(text, bytesAt(f.number(), f.number())...)
	}
	outside(func() { os.Stderr.Write(text) })
	store32(ret, int32(len(text)))
	return 0
}

func (host) Xfd_fdstat_get(int32, int32) int32         { return errBadDescriptor }
func (host) Xfd_seek(int32, int64, int32, int32) int32 { return errBadDescriptor }
