// Runs the scenario with redigo, which speaks RESP2 and sends no handshake.
package main

import (
	"bytes"
	"fmt"
	"os"
	"reflect"
	"strings"

	"github.com/gomodule/redigo/redis"
)

var key = os.Getenv("OWN_KEY")

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		panic(fmt.Sprintf("got %#v, expected %#v", actual, expected))
	}
}

// rejected returns a function that takes a call's results, and requires an error reply that contains text.
func rejected(text string) func(any, error) {
	return func(value any, err error) {
		if reply, ok := err.(redis.Error); !ok || !strings.Contains(reply.Error(), text) {
			panic(fmt.Sprintf("got %#v and %#v, expected an error with %q", value, err, text))
		}
	}
}

func reads(conn redis.Conn) {
	binary := make([]byte, 256)
	for i := range binary {
		binary[i] = byte(i)
	}
	equal(must(conn.Do("PING")), "PONG")
	equal(must(redis.String(conn.Do("GET", "rows:text"))), "hello")
	_, err := redis.String(conn.Do("GET", "rows:absent"))
	equal(err, redis.ErrNil)
	equal(must(conn.Do("GET", "rows:binary")), binary)
	equal(must(conn.Do("GET", "rows:large")), bytes.Repeat(binary, 1024))
	equal(must(conn.Do("MGET", "rows:text", "rows:absent", "rows:empty")), []any{[]byte("hello"), nil, []byte{}})
	equal(must(conn.Do("EXISTS", "rows:text", "rows:absent", "rows:empty")), int64(2))
	var value, status string
	var age int
	must(redis.Scan(must(redis.Values(conn.Do("GCACHE.GET", "rows:text"))), &value, &status, &age))
	equal([]any{value, strings.Contains(status, "hit"), age < 3600}, []any{"hello", true, true})
}

func send(conn redis.Conn, command string, arguments ...any) {
	equal(conn.Send(command, arguments...), nil)
}

func invalidations(conn redis.Conn) {
	get := func() string { return must(redis.String(conn.Do("GET", key))) }
	for _, invalidate := range []string{"DEL", "UNLINK"} {
		cached := get()
		equal(get(), cached)
		ttl := must(redis.Int(conn.Do("TTL", key)))
		equal(ttl > 0 && ttl <= 3600, true)
		equal(must(conn.Do(invalidate, key)), int64(1))
		equal(must(conn.Do("TTL", key)), int64(-2))
		equal(get() > cached, true)
	}
	// An empty command flushes a pipeline and returns all of its replies.
	for _, last := range []string{"", "EXEC"} {
		if last == "EXEC" {
			send(conn, "MULTI")
		}
		send(conn, "GET", key)
		send(conn, "DEL", key)
		send(conn, "GET", key)
		send(conn, "GET", "rows:absent")
		replies := must(redis.Values(conn.Do(last)))
		isNewer := bytes.Compare(replies[2].([]byte), replies[0].([]byte)) > 0
		equal([]any{isNewer, replies[1], replies[3]}, []any{true, int64(1), nil})
	}
}

func errors(conn redis.Conn) {
	rejected("read-through")(conn.Do("SET", "rows:text", "changed"))
	rejected("no-such-group")(conn.Do("GET", "nowhere:text"))
	rejected("no-such-group")(conn.Do("MGET", "rows:text", "nowhere:text"))
	rejected("unknown command")(conn.Do("HGETALL", "rows:text"))
	send(conn, "MULTI")
	send(conn, "SET", "rows:text", "changed")
	rejected("read-through")(conn.Do("EXEC"))
	equal(must(redis.String(conn.Do("GET", "rows:text"))), "hello")
}

func main() {
	for _, url := range os.Args[1:] {
		conn := must(redis.DialURL(url))
		reads(conn)
		invalidations(conn)
		errors(conn)
		equal(conn.Close(), nil)
	}
	rejected("WRONGPASS")(redis.DialURL(os.Getenv("WRONG_PASSWORD_URL")))
	rejected("NOAUTH")(must(redis.DialURL(os.Getenv("NO_PASSWORD_URL"))).Do("GET", "rows:text"))
	fmt.Println("ok")
}
