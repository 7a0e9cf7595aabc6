// Reads and invalidates gcache keys with Redigo, with zonal failover and a bounded database fallback.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"
)

const (
	readTimeout   = 500 * time.Millisecond // Above the 400 ms in which a frontend detects a lost node.
	deleteTimeout = 2 * time.Second
	avoidFor      = 5 * time.Second
	fallbackWait  = time.Second
	retryFor      = 10 * time.Second // Invalidations fail for up to 5 s when a node dies.
	retryPause    = 100 * time.Millisecond
	batchKeys     = 250 // Fits the frontend's default limits even with the longest keys.
	poolSize      = 100
)

// ErrFallbackBusy means that gcache is unavailable and maxFallbacks other loads kept running.
var ErrFallbackBusy = errors.New("gcache is unavailable and the database fallback is busy")

// Cache is safe for concurrent use.
type Cache struct {
	reads, deletes *zones // Separate connections, so that invalidations and reads never wait for each other.
	fallbacks      chan struct{}
}

// NewCache takes one redis:// or rediss:// URL per zone, the local zone first.
func NewCache(urls []string, maxFallbacks int) (*Cache, error) {
	for i, text := range urls {
		if parsed, err := url.Parse(text); err != nil || (parsed.Scheme != "redis" && parsed.Scheme != "rediss") {
			return nil, fmt.Errorf("gcache URL %d is not a redis:// or rediss:// URL", i+1)
		}
	}
	return &Cache{newZones(urls, readTimeout), newZones(urls, deleteTimeout), make(chan struct{}, maxFallbacks)}, nil
}

// Get returns the value of "group:key", or nil if the row does not exist. It calls load if gcache is unavailable.
// An unknown group, a bad key or token, or overload is an error.
func (c *Cache) Get(key string, load func() ([]byte, error)) ([]byte, error) {
	reply, err := c.reads.call("GET", key)
	if !isUnavailable(err) {
		value, _ := reply.([]byte)
		return value, err
	}
	select {
	case c.fallbacks <- struct{}{}:
		defer func() { <-c.fallbacks }()
		return load()
	case <-time.After(fallbackWait):
		return nil, ErrFallbackBusy
	}
}

// Invalidate must be called after the commit. If it fails, any of the keys may still be cached.
func (c *Cache) Invalidate(keys ...string) error {
	for start := 0; start < len(keys); start += batchKeys {
		batch := keys[start:]
		if len(batch) > batchKeys {
			batch = batch[:batchKeys]
		}
		if err := c.delete(batch); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cache) delete(keys []string) error {
	deadline := time.Now().Add(retryFor)
	for {
		_, err := c.deletes.call("DEL", redis.Args{}.AddFlat(keys)...)
		isTemporary := isUnavailable(err) || isReply(err, "ERR overloaded:")
		if !isTemporary || time.Now().After(deadline) {
			return err
		}
		time.Sleep(retryPause)
	}
}

// isReply reports whether err is an error reply that starts with prefix.
func isReply(err error, prefix string) bool {
	var reply redis.Error
	return errors.As(err, &reply) && strings.HasPrefix(string(reply), prefix)
}

func isNetworkError(err error) bool {
	return err != nil && !isReply(err, "")
}

// isUnavailable reports whether another frontend might succeed.
func isUnavailable(err error) bool {
	return isNetworkError(err) || isReply(err, "TRYAGAIN") || isReply(err, "LOADING") ||
		isReply(err, "ERR max number of clients")
}

type endpoint struct {
	pool       *redis.Pool
	timeout    time.Duration
	avoidUntil time.Time // Guarded by the mutex of its zones.
}

// send repeats the command for each idle connection that the frontend has closed, which Redigo detects only on use.
func (e *endpoint) send(command string, args []any) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), e.timeout)
	defer cancel()
	for idle := e.pool.IdleCount(); ; idle-- {
		conn, err := e.pool.GetContext(ctx)
		if err != nil {
			return nil, err
		}
		reply, err := conn.Do(command, args...)
		conn.Close() // The pool discards a connection that failed or timed out.
		var netErr net.Error
		if idle == 0 || !isNetworkError(err) || (errors.As(err, &netErr) && netErr.Timeout()) {
			return reply, err
		}
	}
}

type zones struct {
	mu        sync.Mutex
	endpoints []*endpoint
}

func newZones(urls []string, timeout time.Duration) *zones {
	z := &zones{}
	for _, text := range urls {
		text := text
		dial := func() (redis.Conn, error) {
			return redis.DialURL(text, redis.DialConnectTimeout(timeout), redis.DialTLSHandshakeTimeout(timeout),
				redis.DialReadTimeout(timeout), redis.DialWriteTimeout(timeout))
		}
		pool := &redis.Pool{Dial: dial, MaxIdle: poolSize, MaxActive: poolSize, Wait: true}
		z.endpoints = append(z.endpoints, &endpoint{pool: pool, timeout: timeout})
	}
	return z
}

func (z *zones) call(command string, args ...any) (any, error) {
	for attempt := 1; ; attempt++ {
		e := z.pick()
		reply, err := e.send(command, args)
		z.record(e, err)
		if attempt == 2 || !isUnavailable(err) {
			return reply, err
		}
	}
}

// pick returns the first endpoint that has not failed recently, or else the one that failed longest ago.
func (z *zones) pick() *endpoint {
	z.mu.Lock()
	defer z.mu.Unlock()
	now, best := time.Now(), z.endpoints[0]
	for _, e := range z.endpoints {
		if best.avoidUntil.After(now) && e.avoidUntil.Before(best.avoidUntil) {
			best = e
		}
	}
	return best
}

func (z *zones) record(e *endpoint, err error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if err == nil {
		e.avoidUntil = time.Time{}
	} else if isUnavailable(err) {
		if e.avoidUntil.Before(time.Now()) {
			log.Printf("gcache endpoint is unavailable: %v", err)
		}
		e.avoidUntil = time.Now().Add(avoidFor)
	}
}
