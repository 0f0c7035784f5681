//go:build unix && !darwin

package engine

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// lookupUser must agree with the C library, because the home directory selects the locks of file:.
// Without cgo, os/user would take it from HOME, and know nothing of LDAP or SSSD. So getent is asked
// for a user that /etc/passwd lacks.
func lookupUser(id uint32) (name, home string, err error) {
	number := strconv.FormatUint(uint64(id), 10)
	entries, err := os.ReadFile("/etc/passwd")
	if err == nil {
		name, home, err = findUser(entries, number)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return name, home, err
	}

	const unknownKey = 2
	getent := exec.Command("/usr/bin/getent", "passwd", number)
	getent.Env = []string{}
	if entries, err = getent.Output(); err != nil && getent.ProcessState.ExitCode() != unknownKey {
		return "", "", err
	}
	return findUser(entries, number)
}

func findUser(entries []byte, id string) (name, home string, err error) {
	for line := range strings.Lines(string(entries)) {
		if fields := strings.Split(line, ":"); len(fields) == 7 && fields[2] == id && line[0] != '#' {
			return fields[0], fields[5], nil
		}
	}
	return "", "", fs.ErrNotExist
}
