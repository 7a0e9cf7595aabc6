// Changes a row with database/sql, and checks that gcache serves the new value.
package main

import (
	"database/sql"
	"gcache"
	"log"
	"os"
	"strconv"

	_ "github.com/lib/pq"
)

func score() int {
	value, err := gcache.Get("scores", "Tom")
	if err != nil {
		log.Fatal(err)
	}
	number, err := strconv.Atoi(string(value))
	if err != nil {
		log.Fatal(err)
	}
	return number
}

func main() {
	if value, err := gcache.Get("scores", "nobody"); value != nil || err != nil {
		log.Fatalf("%q %v", value, err)
	}
	if _, err := gcache.Get("nowhere", "Tom"); err == nil {
		log.Fatal("an unknown group was treated as a missing row")
	}
	// The empty key fails with 400 inside a 200 response.
	if err := gcache.Invalidate("scores", "Ada", ""); err == nil {
		log.Fatal("a failed invalidation was ignored")
	}
	db, err := sql.Open("postgres", os.Getenv("DATABASE_URL")+"?sslmode=disable")
	if err != nil {
		log.Fatal(err)
	}
	before := score()
	tx, err := db.Begin()
	if err != nil {
		log.Fatal(err)
	}
	if _, err := tx.Exec("UPDATE scores SET score = score + 1 WHERE name = 'Tom'"); err != nil {
		log.Fatal(err)
	}
	if score() != before {
		log.Fatal("the value changed before the commit")
	}
	if err := gcache.Commit(tx, "scores", "Tom"); err != nil {
		log.Fatal(err)
	}
	if score() != before+1 {
		log.Fatal("the old value is served")
	}
}
