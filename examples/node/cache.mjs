// Reads and invalidates gcache keys with node-redis, with zonal failover and a bounded database fallback.
import { setTimeout as sleep } from "node:timers/promises";
import { createClient, ErrorReply } from "redis";

const TIMEOUT_MS = 2000; // Must exceed resp.deadline (1 s), so that a slow load does not look like a silent frontend.
const AVOID_MS = 5000;
const FALLBACK_WAIT_MS = 1000;
const RETRY_MS = 10000; // Invalidations fail for up to 5 s when a node dies.
const RETRY_PAUSE_MS = 100;
const BATCH_KEYS = 250; // Fits the frontend's default limits even with the longest keys.
// Temporary errors that another frontend or a fallback query would not fix.
const BUSY = /^[A-Z]+ (deadline|origin-\w+|overloaded|too-many-connections):/;

export class Cache {
  #reads;
  #deletes;
  #fallbacks;

  /**
   * @param {string[]} urls One redis:// or rediss:// URL per zone, the local zone first.
   * @param {number} maxFallbacks
   */
  constructor(urls, maxFallbacks) {
    // Separate connections, so that invalidations and reads never wait for each other.
    this.#reads = urls.map((url) => new Endpoint(url));
    this.#deletes = urls.map((url) => new Endpoint(url));
    this.#fallbacks = new Semaphore(maxFallbacks);
  }

  /**
   * Returns the value of "group:key", or null if the row does not exist. Calls `load` if gcache is unavailable.
   * Throws for any other failure, and if `maxFallbacks` other loads keep running.
   * @param {string} key
   * @param {() => Promise<string | null>} load
   * @returns {Promise<string | null>}
   */
  async get(key, load) {
    try {
      return /** @type {string | null} */ (await call(this.#reads, ["GET", key]));
    } catch (error) {
      if (!isUnavailable(error)) throw error;
    }
    await this.#fallbacks.acquire();
    try {
      return await load();
    } finally {
      this.#fallbacks.release();
    }
  }

  /**
   * Call this after the commit. Sends every key, then throws the first error: keys may still be cached.
   * @param {string[]} keys
   */
  async invalidate(keys) {
    let firstError;
    let deadline = performance.now() + RETRY_MS;
    for (let start = 0; start < keys.length; ) {
      try {
        await call(this.#deletes, ["DEL", ...keys.slice(start, start + BATCH_KEYS)]);
        deadline = performance.now() + RETRY_MS;
      } catch (error) {
        if ((isUnavailable(error) || isBusy(error)) && performance.now() < deadline) {
          await sleep(RETRY_PAUSE_MS);
          continue;
        }
        firstError ??= error;
      }
      start += BATCH_KEYS;
    }
    if (firstError) throw firstError;
  }

  /** Closes the connections, so that the process can exit. */
  close() {
    for (const endpoint of [...this.#reads, ...this.#deletes]) endpoint.close();
  }
}

const isBusy = (/** @type {unknown} */ error) => error instanceof ErrorReply && BUSY.test(error.message);

/** Whether another frontend might succeed. */
function isUnavailable(/** @type {unknown} */ error) {
  if (!(error instanceof ErrorReply)) return !(error instanceof TypeError);
  return /^(TRYAGAIN|LOADING|[A-Z]+ max number of clients)/.test(error.message) && !isBusy(error);
}

/**
 * Each of two attempts uses the first endpoint that has not failed recently, or else the one that failed longest ago.
 * @param {Endpoint[]} endpoints
 * @param {string[]} command
 */
async function call(endpoints, command) {
  for (let attempt = 1; ; attempt++) {
    const now = performance.now();
    const endpoint = endpoints.reduce((best, next) => (Math.max(next.avoidUntil, now) < best.avoidUntil ? next : best));
    if (endpoint.avoidUntil && endpoint.avoidUntil <= now) endpoint.avoidUntil = now + AVOID_MS; // Only one probe.
    try {
      const reply = await endpoint.send(command);
      endpoint.avoidUntil = 0;
      return reply;
    } catch (error) {
      if (!isUnavailable(error)) throw error;
      if (!endpoint.avoidUntil) console.warn(`gcache endpoint is unavailable: ${error}`);
      endpoint.avoidUntil = performance.now() + AVOID_MS;
      if (attempt === 2) throw error;
    }
  }
}

/** One pipelined connection, opened on demand. */
class Endpoint {
  avoidUntil = 0;
  #create;
  #client;
  /** @type {Promise<unknown> | undefined} */
  #connected;
  #pending = 0;
  // Measures silence, not a command's age: replies arrive in order, so a command can wait behind many slow misses.
  #watchdog = setTimeout(() => {
    if (this.#pending === 0) return;
    console.warn(`gcache sent no reply within ${TIMEOUT_MS} ms`);
    this.close();
  }, TIMEOUT_MS).unref();

  /** @param {string} url */
  constructor(url) {
    const socket = /** @type {const} */ ({ connectTimeout: TIMEOUT_MS, reconnectStrategy: false });
    this.#create = () => createClient({ url, socket }).on("error", () => {}); // The pending commands report errors.
    this.#client = this.#create();
  }

  /** @param {string[]} command */
  async send(command) {
    if (!this.#client.isOpen) this.#connected = (this.#client = this.#create()).connect();
    const client = this.#client;
    if (this.#pending++ === 0) this.#watchdog.refresh();
    try {
      await this.#connected;
      return /** @type {unknown} */ (await client.sendCommand(command));
    } finally {
      this.#pending--;
      this.#watchdog.refresh();
    }
  }

  /** Fails the pending commands. The next one opens a new connection, which can reach another frontend. */
  close() {
    if (this.#client.isOpen) this.#client.destroy();
  }
}

class Semaphore {
  #free;
  /** @type {Set<() => void>} */
  #waiters = new Set();

  /** @param {number} permits */
  constructor(permits) {
    this.#free = permits;
  }

  /** @returns {Promise<void>} */
  async acquire() {
    if (this.#free > 0) return void this.#free--;
    return new Promise((resolve, reject) => {
      const wake = () => resolve(clearTimeout(timer));
      const timer = setTimeout(() => {
        this.#waiters.delete(wake);
        reject(new Error("gcache is unavailable and the database fallback is busy"));
      }, FALLBACK_WAIT_MS);
      this.#waiters.add(wake);
    });
  }

  release() {
    const [wake] = this.#waiters;
    if (this.#waiters.delete(wake)) wake();
    else this.#free++;
  }
}
