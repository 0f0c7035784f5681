// Fences a PostgreSQL database with two tokens. The tests build it without cgo.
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

	for _, token := range []int64{2, 1} {
		err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			return pawl.Pgx(tx).Fence(ctx, pawl.Grant{Name: "a", Token: token})
		})
		fmt.Printf("token %d: %v\n", token, err)
	}
}
