// Migrates a range of rows, one worker at a time. Each worker resumes where the last one stopped.
//
//	migration LOCKS GUARD FROM TO
//
// A guard stores the progress. Its rule, seq, rejects repeated steps and stale workers.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

func pawl() string {
	if path := os.Getenv("PAWL"); path != "" {
		return path
	}
	return "pawl"
}

// hold acquires a lock through `pawl hold`, which prints one JSON event per line and releases the
// lock when its stdin is closed.
func hold(url, name string) (token string, release func() error, err error) {
	command := exec.Command(pawl(), "hold", "-u", url, name)
	command.Stderr = os.Stderr
	stdin, err := command.StdinPipe()
	if err != nil {
		return "", nil, err
	}
	stdout, err := command.StdoutPipe()
	if err != nil {
		return "", nil, err
	}
	if err = command.Start(); err != nil {
		return "", nil, err
	}
	lines := bufio.NewScanner(stdout)
	for lines.Scan() {
		var event struct{ Event, Token string }
		if json.Unmarshal(lines.Bytes(), &event) == nil && event.Event == "held" {
			return event.Token, func() error {
				stdin.Close()
				for lines.Scan() {
				}
				return command.Wait()
			}, nil
		}
	}
	return "", nil, fmt.Errorf("cannot acquire %s: %v", name, command.Wait())
}

func guard(stdin string, args ...string) (string, error) {
	command := exec.Command(pawl(), append([]string{"guard"}, args...)...)
	command.Stdin = strings.NewReader(stdin)
	command.Stderr = os.Stderr
	out, err := command.Output()
	return strings.TrimSpace(string(out)), err
}

func run(locks, url string, from, to int) error {
	const name = "migration:accounts"
	token, release, err := hold(locks, name)
	if err != nil {
		return err
	}
	defer release()
	if _, err = guard("", "seal", url, name, "--lock", name, "--token", token, "--rule", "seq"); err != nil {
		return err
	}
	progress, err := guard("", "get", url, name)
	if err != nil {
		return fmt.Errorf("cannot read the progress: %w", err)
	}
	if progress != "" {
		last, err := strconv.Atoi(progress)
		if err != nil {
			return fmt.Errorf("invalid progress record: %w", err)
		}
		if last >= from {
			from = last + 1
		}
	}
	for row := from; row <= to; row++ {
		// Migrate the row here. If the worker dies before the put, the next one repeats this row.
		fmt.Println("row", row)
		number := strconv.Itoa(row)
		if _, err = guard(number, "put", url, name, "--lock", name, "--token", token, "--seq", number); err != nil {
			return fmt.Errorf("row %d: cannot record the progress: %w", row, err)
		}
	}
	return nil
}

func main() {
	if len(os.Args) != 5 {
		fmt.Fprintln(os.Stderr, "usage: migration LOCKS GUARD FROM TO")
		os.Exit(2)
	}
	from, fromErr := strconv.Atoi(os.Args[3])
	to, toErr := strconv.Atoi(os.Args[4])
	if fromErr != nil || toErr != nil || from < 1 {
		fmt.Fprintln(os.Stderr, "FROM and TO are row numbers, starting at 1")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], from, to); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
