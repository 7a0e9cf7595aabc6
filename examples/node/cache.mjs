// Reads and invalidates gcache keys with node-redis, with zonal failover and a bounded database fallback.
import { setTimeout as sleep } from "node:timers/promises";
import { createClient, ErrorReply } from "redis";

const READ_TIMEOUT_MS = 500; // Above the 400 ms in which a frontend detects a lost node.
const DELETE_TIMEOUT_MS = 2000;
const AVOID_MS = 5000;
const FALLBACK_WAIT_MS = 1000;
const RETRY_MS = 10000; // Invalidations fail for up to 5 s when a node dies.
const RETRY_PAUSE_MS = 100;
const BATCH_KEYS = 250; // Fits the frontend's default limits even with the longest keys.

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
    this.#reads = urls.map((url) => new Endpoint(url, READ_TIMEOUT_MS));
    this.#deletes = urls.map((url) => new Endpoint(url, DELETE_TIMEOUT_MS));
    this.#fallbacks = new Semaphore(maxFallbacks);
  }

  /**
   * Returns the value of "group:key", or null if the row does not exist. Calls `load` if gcache is unavailable.
   * Throws for an unknown group, a bad key or token, or overload, and if `maxFallbacks` other loads keep running.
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
   * Call this after the commit. If it throws, any of the keys may still be cached.
   * @param {string[]} keys
   */
  async invalidate(keys) {
    for (let start = 0; start < keys.length; start += BATCH_KEYS) {
      await this.#delete(keys.slice(start, start + BATCH_KEYS));
    }
  }

  /** @param {string[]} keys */
  async #delete(keys) {
    const deadline = performance.now() + RETRY_MS;
    for (;;) {
      try {
        return await call(this.#deletes, ["DEL", ...keys]);
      } catch (error) {
        const isOverloaded = error instanceof ErrorReply && error.message.startsWith("ERR overloaded:");
        if (!(isUnavailable(error) || isOverloaded) || performance.now() > deadline) throw error;
      }
      await sleep(RETRY_PAUSE_MS);
    }
  }

  /** Closes the connections, so that the process can exit. */
  close() {
    for (const endpoint of [...this.#reads, ...this.#deletes]) endpoint.close();
  }
}

/**
 * Whether another frontend might succeed.
 * @param {unknown} error
 */
function isUnavailable(error) {
  if (error instanceof ErrorReply) return /^(TRYAGAIN|LOADING|ERR max number of clients)/.test(error.message);
  return !(error instanceof TypeError);
}

/**
 * Makes up to two attempts, each on the first endpoint that has not failed recently, or else the one that failed
 * longest ago.
 * @param {Endpoint[]} endpoints
 * @param {string[]} command
 */
async function call(endpoints, command) {
  for (let attempt = 1; ; attempt++) {
    const now = performance.now();
    const endpoint = endpoints.reduce((best, next) => (Math.max(next.avoidUntil, now) < best.avoidUntil ? next : best));
    try {
      const reply = await endpoint.send(command);
      endpoint.avoidUntil = 0;
      return reply;
    } catch (error) {
      if (!isUnavailable(error)) throw error;
      if (endpoint.avoidUntil < performance.now()) console.warn(`gcache endpoint is unavailable: ${error}`);
      endpoint.avoidUntil = performance.now() + AVOID_MS;
      if (attempt === 2) throw error;
    }
  }
}

/** One pipelined connection, opened on demand. */
class Endpoint {
  avoidUntil = 0;
  #url;
  #timeoutMs;
  #client;
  /** @type {Promise<unknown> | undefined} */
  #connected;

  /**
   * @param {string} url
   * @param {number} timeoutMs
   */
  constructor(url, timeoutMs) {
    this.#url = url;
    this.#timeoutMs = timeoutMs;
    this.#client = this.#createClient();
  }

  #createClient() {
    const client = createClient({
      url: this.#url,
      socket: { connectTimeout: this.#timeoutMs, reconnectStrategy: false },
    });
    return client.on("error", () => {}); // The pending commands report the error.
  }

  /**
   * @param {string[]} command
   * @returns {Promise<unknown>}
   */
  async send(command) {
    if (!this.#client.isOpen) {
      this.#client = this.#createClient();
      this.#connected = this.#client.connect();
    }
    const client = this.#client;
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        reject(new Error(`no reply within ${this.#timeoutMs} ms`));
        // Later commands would queue behind the missing reply. A new connection can reach another frontend.
        if (client.isOpen) client.destroy();
      }, this.#timeoutMs);
      Promise.resolve(this.#connected)
        .then(() => client.sendCommand(command))
        .then(resolve, reject)
        .finally(() => clearTimeout(timer));
    });
  }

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
