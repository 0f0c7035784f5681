// Fences a PostgreSQL database with the token of `pawl run` and an earlier one. The tests build it without cgo.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"example.com/pawl"
	"github.com/jackc/pgx/v5"
)

func main() {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, os.Args[1])
	if err == nil {
		err = pawl.Pgx(db).Install(ctx)
	}
	if err != nil {
		log.Fatal(err)
	}

	grant, err := pawl.GrantFromEnv()
	if err == nil {
		err = pawl.Pgx(db).Seal(ctx, grant)
	}
	if err != nil {
		log.Fatal(err)
	}

	for _, age := range []string{"current", "earlier"} {
		err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return pawl.Pgx(tx).Fence(ctx, grant) })
		fmt.Printf("%s: %v\n", age, err)
		grant.Token--
	}
}
