/** README.md describes the options. */
export interface Options {
  mode: "record" | "verify" | "serve";
  group?: string;
  roles?: string[];
  url?: string;
  timeoutMs?: number;
  file?: string;
  recordLiterals?: boolean;
  shareTokens?: boolean | null;
  storeBytes?: number;
}

export type Counter = "hits" | "misses" | "uncached" | "errors" | "mismatches" | "reordered" | "raced";

/** Hooks every client of `pg`, and of its other copies. Call it once, before the first connection. */
export function install(pg: { Client: unknown; Pool: unknown }, options: Options): void;

/**
 * Runs `job`, which must not write what it has read. Its reads reflect every commit before it began, but can miss
 * another process's of the last 250 ms. The scope ends when its promise settles.
 */
export function scope<T>(job: () => T | PromiseLike<T>): Promise<T>;

/**
 * Limits each request's waits for gcache, in Express, Connect or a `node:http` handler. With `shareTokens`, a GET, HEAD
 * or OPTIONS request is also a scope.
 */
export function middleware(
  request: unknown,
  response: { once(event: "close", listener: () => void): unknown },
  next: () => void,
): void;

/** This process's counters, and the share of its reads that were hits. */
export function stats(): Record<Counter | "storeHits" | "stale" | "hitRatio", number>;
