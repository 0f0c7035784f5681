// Acquires and waits for a lock at each URL. ./check release runs this against the released module.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"example.com/pawl"
	_ "example.com/pawl/mysql"
)

func acquire(url string) error {
	locks, err := pawl.Open(url)
	if err != nil {
		return err
	}
	defer locks.Close()

	ctx := context.Background()
	lock, err := locks.Lock(ctx, "smoke")
	if err != nil {
		return err
	}
	if lock.Token() <= 0 {
		return errors.New("the lock has no token")
	}
	return errors.Join(waitInVain(url), lock.Verify(ctx), lock.Unlock())
}

func waitInVain(url string) error {
	rival, err := pawl.Open(url)
	if err != nil {
		return err
	}
	defer rival.Close()

	// The login must not use up the wait.
	if _, err := rival.TryLock(context.Background(), "smoke"); !errors.Is(err, pawl.ErrBusy) {
		return fmt.Errorf("a second client did not find the lock busy: %v", err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	if _, err := rival.Lock(ctx, "smoke"); !errors.Is(err, pawl.ErrTimeout) {
		return fmt.Errorf("a second client did not time out: %v", err)
	}
	return nil
}

func main() {
	for _, url := range os.Args[1:] {
		if err := acquire(url); err != nil {
			log.Fatalf("%s: %v", url, err)
		}
	}
}
