// Sends commands to gcache, behind a circuit breaker.
const { counts } = require("./report.cjs");
const { RespPool } = require("./resp.cjs");
const { MAX_REMEMBERED } = require("./sql.cjs");

const SESSION_MS = 1000;
const RETRY_MS = 1000;
// Limits how long one statement that always fails can keep the others from the cache.
const REPLAY_MS = 30000;
// Errors of one statement, which say nothing about gcache's health.
const STATEMENT_ERROR = / (bad-(key|value|statement|after)|[a-z-]*too-large)$/;

/**
 * @typedef {{text: string, values: string[]}} Statement
 * @typedef {{columns: {name: string, type: number}[], rows: (string | null)[][], isHit: boolean}} Answer
 * @typedef {{max_staleness_ms: number, settings: object, [fact: string]: unknown}} Expected
 */

/** Methods return null instead of failing. */
class Gcache {
  /** @type {Set<string>} */
  unmatched = new Set();
  #pool;
  /** @type {Promise<Expected | null> | null} */
  #session = null;
  #sessionExpiresAt = 0;
  #retryAt = 0;
  /** @type {{command: string[], at: number} | null} */
  #failure = null;

  /** @param {Required<import("./types.cjs").Options>} options */
  constructor(options) {
    this.options = options;
    this.#pool = new RespPool(options);
  }

  /** The reply to GCACHE.SESSION, or null while gcache is unavailable. */
  session() {
    const [now, command] = [performance.now(), ["GCACHE.SESSION", this.options.group]];
    if (this.#failure) {
      // A frontend without working nodes still answers GCACHE.SESSION.
      if (now >= this.#retryAt) this.#probe(now < this.#failure.at + REPLAY_MS ? this.#failure.command : command);
      return null;
    }
    if (now >= this.#sessionExpiresAt) {
      this.#sessionExpiresAt = now + SESSION_MS;
      this.#session = this.#pool
        .send(command)
        .then((reply) => JSON.parse(String(reply)))
        .catch((error) => this.#fail(command, error));
    }
    return this.#session;
  }

  /**
   * @param {Statement} statement
   * @param {string} after
   * @returns {Promise<Answer | null>}
   */
  async query({ text, values }, after) {
    const command = ["GCACHE.QUERY", this.options.group, text, "AFTER", after, "STATUS"];
    if (values.length) command.push("ARGS", ...values);
    try {
      const reply = await this.#pool.send(command);
      if (!Array.isArray(reply)) {
        if (this.unmatched.size >= MAX_REMEMBERED) this.unmatched.clear();
        this.unmatched.add(text);
        return null;
      }
      this.unmatched.delete(text);
      return reply[0] && { ...JSON.parse(reply[0]), isHit: reply[1].includes("; hit") };
    } catch (error) {
      return this.#fail(command, /** @type {Error} */ (error));
    }
  }

  /**
   * @param {string[]} command
   * @param {Error} error
   */
  #fail(command, error) {
    counts.errors++;
    // The detail of a query's error can quote an argument.
    const reason = command[0] === "GCACHE.QUERY" ? error.message.split(/[:'"]/)[0] : error.message;
    if (this.#failure || STATEMENT_ERROR.test(reason)) return null;
    this.#failure = { command, at: performance.now() };
    this.#retryAt = performance.now() + RETRY_MS;
    console.warn(`gcache is unavailable, so reads use the database: ${reason}`);
    return null;
  }

  /** @param {string[]} command */
  async #probe(command) {
    this.#retryAt = Infinity;
    try {
      await this.#pool.send(command);
      this.#failure = null;
      console.warn("gcache is available again");
    } catch {
      this.#retryAt = performance.now() + RETRY_MS;
    }
  }
}

module.exports = { Gcache };
