// The Go worker of the cross-language tests. bindings/mixed describes the protocols.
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
	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/pawl"
)

var (
	ctx   = context.Background()
	stdin = bufio.NewScanner(os.Stdin)
)

func fencedQuery(db *pgxpool.Pool, lock *pawl.Lock, query string, args ...any) (result int, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if err := pawl.Pgx(tx).Fence(ctx, lock); err != nil {
			return err
		}
		return tx.QueryRow(ctx, query, args...).Scan(&result)
	})
	return result, err
}

func readAndWrite(db *pgxpool.Pool, lock *pawl.Lock) error {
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

func increment(db *pgxpool.Pool, lock *pawl.Lock) {
	switch err := readAndWrite(db, lock); {
	case err == nil:
		fmt.Println("ok", lock.Token())
	case errors.Is(err, pawl.ErrStaleToken):
		fmt.Println("stale", lock.Token())
	default:
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	role, ttl := os.Args[1], 45*time.Second
	if role == "contend" {
		ttl = time.Second
	}
	locks := must(pawl.Config{TTL: ttl}.Open(os.Args[2]))
	if role == "relay" && stdin.Scan() {
		lock := must(locks.Lock(ctx, "relay", pawl.Ticket(stdin.Text())))
		fmt.Println(must(lock.Detach(10 * time.Minute)))
		return
	}
	db := must(pgxpool.New(ctx, os.Args[3]))
	seal := pawl.Seal(pawl.Pgx(db))

	switch role {
	case "lead":
		log.Fatal(locks.Lead(ctx, "go", func(term context.Context, lock *pawl.Lock) error {
			increment(db, lock)
			<-term.Done()
			fmt.Println("cancelled", lock.Token())
			increment(db, lock)
			return nil
		}, seal, pawl.Label("candidate")))
	case "follow":
		log.Fatal(locks.WatchLeader(ctx, "go", 100*time.Millisecond, func(leader *pawl.Entry) {
			if leader != nil {
				fmt.Println(leader.Label, leader.Token)
			}
		}))
	}

	for {
		lock, err := locks.Lock(ctx, "balance", seal)
		if errors.Is(err, pawl.ErrUnreachable) || errors.Is(err, pawl.ErrLost) || errors.Is(err, pawl.ErrStaleToken) {
			continue // the machine can be too slow for the TTL
		}
		increment(db, must(lock, err))
		lock.Unlock()
	}
}
