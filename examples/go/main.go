// Runs the commands `get NAME...` and `set SCORE NAME...` from standard input. See ../README.md.
package main

import (
	"bufio"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/lib/pq"
)

const (
	selectScore = "SELECT score::text FROM scores WHERE name = $1"
	upsertScore = `INSERT INTO scores SELECT unnest($1::text[]), $2
		ON CONFLICT (name) DO UPDATE SET score = excluded.score`
)

type app struct {
	database *sql.DB
	cache    *Cache
	group    string
}

func (a *app) getScore(name string) string {
	source := "gcache"
	value, err := a.cache.Get(a.group+":"+name, func() (value []byte, err error) {
		source = "database"
		if err = a.database.QueryRow(selectScore, name).Scan(&value); errors.Is(err, sql.ErrNoRows) {
			return nil, nil
		}
		return value, err
	})
	if err != nil {
		return fmt.Sprintf("%s: error: %v", name, err)
	}
	if value == nil {
		value = []byte("no row")
	}
	return fmt.Sprintf("%s: %s (%s)", name, value, source)
}

func (a *app) setScores(score string, names []string) error {
	// Commits, because there is no explicit transaction.
	_, commitErr := a.database.Exec(upsertScore, pq.Array(names), score)
	var keys []string
	for _, name := range names {
		keys = append(keys, a.group+":"+name)
	}
	err := a.cache.Invalidate(keys...) // A commit can take effect and still report an error.
	if commitErr != nil {
		return commitErr
	}
	return err
}

func (a *app) run(words []string) {
	switch {
	case len(words) > 1 && words[0] == "get":
		results := make(chan string)
		for _, name := range words[1:] {
			go func(name string) { results <- a.getScore(name) }(name)
		}
		for range words[1:] {
			fmt.Println(<-results)
		}
	case len(words) > 2 && words[0] == "set":
		if err := a.setScores(words[1], words[2:]); err != nil {
			fmt.Println("error:", err)
		} else {
			fmt.Println("updated")
		}
	default:
		fmt.Println("error: expected get NAME... or set SCORE NAME...")
	}
}

func getenv(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}

func main() {
	if os.Getenv("DATABASE_URL") == "" {
		log.Fatal("DATABASE_URL is not set")
	}
	database, err := sql.Open("postgres", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	// The fallback gets only part of the pool, so that writes continue while gcache is unavailable.
	database.SetMaxOpenConns(10)
	cache, err := NewCache(strings.Split(getenv("GCACHE_URLS", "redis://127.0.0.1:9379"), ","), 4)
	if err != nil {
		log.Fatal(err)
	}
	a := &app{database, cache, getenv("GCACHE_GROUP", "scores")}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		a.run(strings.Fields(lines.Text()))
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
