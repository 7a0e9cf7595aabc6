// Reads and invalidates gcache keys with Redigo, with zonal failover and a bounded database fallback.

package main

import (
	"errors"
	"fmt"
	"log"
	"net"
	"net/url"
	"regexp"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"
)

const (
	timeout      = 2 * time.Second // Must exceed resp.deadline (1 s), or a slow load looks like a silent frontend.
	avoidFor     = 5 * time.Second
	fallbackWait = time.Second
	retryFor     = 10 * time.Second // Invalidations fail for up to 5 s when a node dies.
	retryPause   = 100 * time.Millisecond
	batchKeys    = 250 // Fits the frontend's default limits even with the longest keys.
	maxIdle      = 100
)

var (
	// Temporary errors that another frontend or a fallback query would not fix.
	busy        = regexp.MustCompile(`^[A-Z]+ (deadline|origin-\w+|overloaded|too-many-connections):`)
	unavailable = regexp.MustCompile(`^(TRYAGAIN|LOADING|[A-Z]+ max number of clients)`)
)

// ErrFallbackBusy means that gcache is unavailable and maxFallbacks other loads kept running.
var ErrFallbackBusy = errors.New("gcache is unavailable and the database fallback is busy")

// Cache is safe for concurrent use.
type Cache struct {
	reads, deletes *zones // Separate, because invalidations can fail while reads succeed.
	fallbacks      chan struct{}
}

// NewCache takes one redis:// or rediss:// URL per zone, the local zone first.
func NewCache(urls []string, maxFallbacks int) (*Cache, error) {
	var pools []*redis.Pool
	for i, text := range urls {
		if parsed, err := url.Parse(text); err != nil || (parsed.Scheme != "redis" && parsed.Scheme != "rediss") {
			return nil, fmt.Errorf("gcache URL %d is not a redis:// or rediss:// URL", i+1)
		}
		text := text
		// No MaxActive: slow misses would take every connection, and fail other reads.
		pools = append(pools, &redis.Pool{MaxIdle: maxIdle, Dial: func() (redis.Conn, error) {
			return redis.DialURL(text, redis.DialConnectTimeout(timeout), redis.DialTLSHandshakeTimeout(timeout),
				redis.DialReadTimeout(timeout), redis.DialWriteTimeout(timeout))
		}})
	}
	newZones := func() *zones { return &zones{pools: pools, avoidUntil: map[*redis.Pool]time.Time{}} }
	return &Cache{newZones(), newZones(), make(chan struct{}, maxFallbacks)}, nil
}

// Get returns the value of "group:key", or nil if the row does not exist. It calls load if gcache is unavailable.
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

// Invalidate must follow the commit. It sends every key, then returns the first error: keys may still be cached.
func (c *Cache) Invalidate(keys ...string) (firstErr error) {
	deadline := time.Now().Add(retryFor)
	for len(keys) > 0 {
		batch := keys
		if len(batch) > batchKeys {
			batch = batch[:batchKeys]
		}
		_, err := c.deletes.call("DEL", redis.Args{}.AddFlat(batch)...)
		if err == nil {
			deadline = time.Now().Add(retryFor)
		} else if (isUnavailable(err) || busy.MatchString(err.Error())) && time.Now().Before(deadline) {
			time.Sleep(retryPause)
			continue
		} else if firstErr == nil {
			firstErr = err
		}
		keys = keys[len(batch):]
	}
	return firstErr
}

func isNetworkError(err error) bool {
	return err != nil && !errors.As(err, new(redis.Error))
}

// isUnavailable reports whether another frontend might succeed.
func isUnavailable(err error) bool {
	return isNetworkError(err) || err != nil && unavailable.MatchString(err.Error()) && !busy.MatchString(err.Error())
}

// send repeats the command for each idle connection that the frontend has closed, which Redigo detects only on use.
func send(pool *redis.Pool, command string, args []any) (any, error) {
	for idle := pool.IdleCount(); ; idle-- {
		conn := pool.Get()
		reply, err := conn.Do(command, args...)
		conn.Close() // The pool discards a connection that failed or timed out.
		var netErr net.Error
		if idle == 0 || !isNetworkError(err) || (errors.As(err, &netErr) && netErr.Timeout()) {
			return reply, err
		}
	}
}

type zones struct {
	pools      []*redis.Pool
	mu         sync.Mutex
	avoidUntil map[*redis.Pool]time.Time // Has only the pools that failed. Guarded by mu.
}

func (z *zones) call(command string, args ...any) (any, error) {
	for attempt := 1; ; attempt++ {
		pool := z.pick()
		reply, err := send(pool, command, args)
		z.record(pool, err)
		if attempt == 2 || !isUnavailable(err) {
			return reply, err
		}
	}
}

// pick returns the first pool that has not failed recently, or else the one that failed longest ago.
func (z *zones) pick() *redis.Pool {
	z.mu.Lock()
	defer z.mu.Unlock()
	now, best := time.Now(), z.pools[0]
	for _, pool := range z.pools {
		if z.avoidUntil[best].After(now) && z.avoidUntil[pool].Before(z.avoidUntil[best]) {
			best = pool
		}
	}
	if until, hasFailed := z.avoidUntil[best]; hasFailed && !until.After(now) {
		z.avoidUntil[best] = now.Add(avoidFor) // Only this attempt probes it.
	}
	return best
}

func (z *zones) record(pool *redis.Pool, err error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if err == nil {
		delete(z.avoidUntil, pool)
	} else if isUnavailable(err) {
		if z.avoidUntil[pool].IsZero() {
			log.Printf("gcache endpoint is unavailable: %v", err)
		}
		z.avoidUntil[pool] = time.Now().Add(avoidFor)
	}
}
