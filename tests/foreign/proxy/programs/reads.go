// reads PORT: prints the results of the same reads, outside and inside transactions.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/jackc/pgx/v4"
)

const sql = "SELECT id, name, at, took FROM items WHERE shelf = $1 AND name LIKE $2 AND id = ANY($3) ORDER BY id"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	connection := must(pgx.Connect(ctx, "postgres://app:gcache@127.0.0.1:"+os.Args[1]+"/postgres"))
	for index := 0; index < 16; index++ {
		if index%2 == 1 {
			must(connection.Exec(ctx, "begin"))
		}
		rows := must(connection.Query(ctx, sql, 1, "item%", []int32{1, 4}))
		for rows.Next() {
			fmt.Println(must(rows.Values()))
		}
		must(0, rows.Err())
		if index%2 == 1 {
			must(connection.Exec(ctx, "commit"))
		}
	}
}
