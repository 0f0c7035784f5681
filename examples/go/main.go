// A web service with pgx that moves money from a bank into an account. Run any number of instances.
// If one pauses beyond its lease, PostgreSQL refuses its write, so it cannot undo another's update.
//
// Prepare the database with `pawl init "$DATABASE_URL"` and this table, which needs a row:
//
//	CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)
//
// Then copy this directory, and run in the copy:
//
//	tar -xf "$PAWL"/dist/pawl-go-*.tar.gz --one-top-level=pawl --strip-components=1 && go mod tidy
//	LOCK_URL=redis://cache DATABASE_URL=postgresql://db/app BANK_URL=https://bank/next PORT=8080 go run .
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	"example.com/pawl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func askBank() (amount int64, err error) {
	response, err := http.Get(os.Getenv("BANK_URL"))
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	_, err = fmt.Fscan(response.Body, &amount)
	return amount, err
}

func collect(ctx context.Context, db *pgxpool.Pool, lock *pawl.Lock, id int) error {
	// The lock has sealed the database, so no earlier holder can write after this read.
	var balance int64
	if err := db.QueryRow(ctx, "SELECT balance FROM accounts WHERE id = $1", id).Scan(&balance); err != nil {
		return err
	}

	// No transaction is open during this slow call.
	amount, err := askBank()
	if err != nil {
		return err
	}

	// The bank has replied, so attempt the write even after a loss. The fence decides.
	ctx = context.WithoutCancel(ctx)
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if err := pawl.Pgx(tx).Fence(ctx, lock); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "UPDATE accounts SET balance = $2 WHERE id = $1", id, balance+amount)
		return err
	})
	if errors.Is(err, pawl.ErrStaleToken) {
		log.Printf("refused %d: %v", amount, err)
	} else if err == nil {
		log.Printf("credited %d", amount)
	}
	return err
}

func main() {
	locks, err := pawl.Config{TTL: 2 * time.Second}.Open(os.Getenv("LOCK_URL"))
	if err != nil {
		log.Fatal(err)
	}
	db, err := pgxpool.New(context.Background(), os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("POST /accounts/{id}/collect", func(w http.ResponseWriter, r *http.Request) {
		id, err := strconv.Atoi(r.PathValue("id"))
		if err != nil {
			http.NotFound(w, r)
			return
		}

		committed := false
		err = locks.Do(r.Context(), fmt.Sprint("account:", id), func(ctx context.Context, lock *pawl.Lock) error {
			err := collect(ctx, db, lock, id)
			committed = err == nil
			return err
		}, pawl.Seal(pawl.Pgx(db)), pawl.Wait(30*time.Second))

		// A write that the fence has accepted is valid, even if Do reports a loss.
		if !committed {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
