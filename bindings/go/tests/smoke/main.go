// Acquires a lock at each URL. ./check release runs this against the released module.
package main

import (
	"context"
	"errors"
	"log"
	"os"

	"example.com/pawl"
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
	return errors.Join(lock.Verify(ctx), lock.Unlock())
}

func main() {
	for _, url := range os.Args[1:] {
		if err := acquire(url); err != nil {
			log.Fatalf("%s: %v", url, err)
		}
	}
}
