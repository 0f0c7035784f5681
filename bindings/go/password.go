package pawl

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"example.com/pawl/internal/engine"
)

const passwordInterval = time.Minute

// A nil *password stands for none.
type password string

func (p *password) copyTo(t *engine.Thread) int32 {
	if p == nil {
		return 0
	}
	return t.Text(string(*p))
}

// readPassword calls the application's function, which may be nil. The result then is nil too.
func readPassword(read func() string) (_ *password, err error) {
	if read == nil {
		return nil, nil
	}

	// A panic on one of pawl's goroutines would end the process.
	defer func() {
		if failure := recover(); failure != nil {
			err = newError(ErrDenied, fmt.Sprint("the Password function failed: ", failure))
		}
	}()
	result := password(read())
	return &result, nil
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
		password, readErr := readPassword(read)
		_, err := c.call(func(t *engine.Thread, handle int32) int32 {
			return t.Xpawl_set_password(handle, password.copyTo(t), t.Error)
		})
		if err == errClientClosed {
			return
		}
		if err = errors.Join(readErr, err); err != nil {
			c.log(slog.LevelWarn, "pawl: keeping the last password", "", "error", err)
		}
	}
}
