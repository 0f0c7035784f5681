//go:build linux || darwin

package pawl

// #include <pawl_binding.h>
import "C"

import (
	"errors"
	"fmt"
	"log/slog"
	"time"
)

const passwordInterval = time.Minute

// readPassword calls the application's function, which may be nil. The result then is nil too.
func readPassword(read func() string, args *arguments) (_ *C.char, err error) {
	if read == nil {
		return nil, nil
	}

	// A panic on one of pawl's goroutines would end the process.
	defer func() {
		if failure := recover(); failure != nil {
			err = newError(ErrDenied, fmt.Sprint("the Password function failed: ", failure))
		}
	}()
	return args.string(read()), nil
}

// rotatePassword runs apart from the dispatcher, because the function may be slow.
func (c *Client) rotatePassword(read func() string) {
	ticker := time.NewTicker(passwordInterval)
	defer ticker.Stop()

	for {
		select {
		case <-c.stopped:
			return
		case <-ticker.C:
		case <-c.denied:
		}

		// Without a result, the call keeps the last password, and ends the wait of denied requests.
		var args arguments
		password, readErr := readPassword(read, &args)
		err := args.call(func(e *C.pawl_error) C.int {
			handle := c.ref()
			if handle == nil {
				return C.PAWL_OK
			}
			defer C.pawl_client_unref(handle)
			return C.pawl_set_password(handle, password, e)
		})
		if err = errors.Join(readErr, err); err != nil {
			c.log(slog.LevelWarn, "pawl: keeping the last password", "", "error", err)
		}
	}
}
