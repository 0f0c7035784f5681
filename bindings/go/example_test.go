//go:build cgo && (linux || darwin)

package pawl_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"example.com/pawl"
	"example.com/pawl/pawltest"
)

// The examples use locks inside the process. In production, open a URL such as "redis://cache".
func Example() {
	locks, err := pawl.Open("mem:")
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	// The work's context is cancelled if the lock is lost.
	err = locks.Do(context.Background(), "report", func(ctx context.Context, lock *pawl.Lock) error {
		fmt.Println("holding", lock.Name())
		return ctx.Err()
	}, pawl.Wait(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	// Output: holding report
}

func ExampleClient_TryLock() {
	ctx := context.Background()
	locks, err := pawl.Open("mem:")
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	lock, err := locks.TryLock(ctx, "import")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock()

	// An outage is another error, because it does not mean that someone else does the work.
	_, err = locks.TryLock(ctx, "import")
	fmt.Println("busy:", errors.Is(err, pawl.ErrBusy))
	// Output: busy: true
}

func ExampleClient_Once() {
	locks, err := pawl.Open(pawltest.URL())
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	// Each host makes this call. After one job has succeeded, the others skip theirs for that day.
	ran, err := locks.Once(context.Background(), "invoices", 24*time.Hour,
		func(ctx context.Context, lock *pawl.Lock, period pawl.Period) error {
			fmt.Println("sending invoices")
			return nil
		})
	fmt.Println(ran, err)
	// Output:
	// sending invoices
	// true <nil>
}

func ExampleSlots() {
	ctx := context.Background()
	locks, err := pawl.Open("mem:")
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close() // releases the slots

	for i := 0; i < 3; i++ {
		_, err := locks.TryLock(ctx, "encoder", pawl.Slots(2))
		fmt.Println("admitted:", err == nil)
	}
	// Output:
	// admitted: true
	// admitted: true
	// admitted: false
}

// A fence refuses the write of a holder that has been replaced. A database works in the same way,
// with [DB.Fence] at the start of each transaction.
func ExampleSeal() {
	ctx := context.Background()
	locks, err := pawl.Open("mem:")
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	bank, err := os.MkdirTemp("", "bank")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(bank)
	var files pawl.Files
	seal, balance := pawl.Seal(files.Directory(bank)), filepath.Join(bank, "balance")

	old, err := locks.Lock(ctx, "account", seal)
	if err != nil {
		log.Fatal(err)
	}
	grant := old.Grants()[0]
	old.Unlock()

	err = locks.Do(ctx, "account", func(ctx context.Context, lock *pawl.Lock) error {
		return files.Replace(ctx, lock, strings.NewReader("2500"), balance)
	}, seal)
	fmt.Println("new holder:", err)

	err = files.Replace(ctx, grant, strings.NewReader("1500"), balance)
	fmt.Println("old holder is stale:", errors.Is(err, pawl.ErrStaleToken))
	// Output:
	// new holder: <nil>
	// old holder is stale: true
}

// A test can take the lock away, to see that the work stops.
func ExampleClient_Do() {
	locks, err := pawl.Open(pawltest.URL())
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	err = locks.Do(context.Background(), "report", func(ctx context.Context, lock *pawl.Lock) error {
		if err := pawltest.Lose(locks, "report"); err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	})
	fmt.Println("lost:", errors.Is(err, pawl.ErrLost))
	// Output: lost: true
}
