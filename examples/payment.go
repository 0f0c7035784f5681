// Charges a payment once, even if the request is duplicated or a worker stalls.
//
// Copy this file into a module that is set up as in bindings/go/README.md, and run:
//
//	go run . file: dir:payments 4711 995
//
// The lock serializes the workers. A guarded record stores whether the payment was charged, and a
// stale worker cannot overwrite it. A lock cannot undo a request to the bank, so that request also
// carries the payment ID as an idempotency key.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"

	"example.com/pawl"
)

// charge simulates a request to a bank that uses id as an idempotency key.
func charge(ctx context.Context, id, cents string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	fmt.Printf("charged %s cents for payment %s\n", cents, id)
	return nil
}

func pay(ctx context.Context, locks *pawl.Client, guard *pawl.Guard, id, cents string) error {
	name := "payment:" + id
	lock, err := locks.Lock(ctx, name)
	if err != nil {
		return err
	}
	defer lock.Unlock()

	// Seal before reading, so that no earlier holder can change the record after the read.
	if err := guard.Seal(ctx, name, lock); err != nil {
		return err
	}
	record, err := guard.Get(ctx, name)
	if err != nil {
		return err
	}
	if record.Written {
		fmt.Printf("payment %s is already paid\n", id)
		return nil
	}

	if err := charge(lock.Context(ctx), id, cents); err != nil {
		return err
	}
	return guard.Put(context.WithoutCancel(ctx), name, lock, []byte("charged"))
}

func run(lockURL, guardURL, id, cents string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	locks, err := pawl.Open(lockURL)
	if err != nil {
		return err
	}
	defer locks.Close()

	guard, err := pawl.OpenGuard(guardURL)
	if err != nil {
		return err
	}
	defer guard.Close()

	return pay(ctx, locks, guard, id, cents)
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 5 {
		log.Fatal("usage: payment LOCKS GUARD ID CENTS")
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		log.Fatal(err)
	}
}
