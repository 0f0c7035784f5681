// The Go worker of the cross-language test. bindings/mixed/balance.py describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"example.com/pawl"
)

var (
	ctx   = context.Background()
	stdin = bufio.NewScanner(os.Stdin)
)

func fencedQuery(db *pgx.Conn, lock *pawl.Lock, query string, args ...any) (result int, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if err := pawl.Pgx(tx).Fence(ctx, lock); err != nil {
			return err
		}
		return tx.QueryRow(ctx, query, args...).Scan(&result)
	})
	return result, err
}

func increment(db *pgx.Conn, lock *pawl.Lock) error {
	amount, err := fencedQuery(db, lock, "SELECT amount FROM balance")
	if err != nil {
		return err
	}

	fmt.Println("read", lock.Token())
	if !stdin.Scan() {
		os.Exit(0)
	}

	_, err = fencedQuery(db, lock, `
		WITH entry AS (INSERT INTO ledger(token, language) VALUES ($1, 'go'))
		UPDATE balance SET amount = $2 RETURNING amount`, lock.Token(), amount+1)
	return err
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	locks := must(pawl.Config{TTL: time.Second}.Open(os.Args[1]))
	db := must(pgx.Connect(ctx, os.Args[2]))

	for {
		lock, err := locks.Lock(ctx, "balance")
		if errors.Is(err, pawl.ErrUnreachable) {
			continue // the machine can be too slow for the TTL
		}

		switch err := increment(db, must(lock, err)); {
		case err == nil:
			fmt.Println("ok", lock.Token())
		case errors.Is(err, pawl.ErrStaleToken):
			fmt.Println("stale", lock.Token())
		default:
			log.Fatal(err)
		}
		lock.Unlock()
	}
}
