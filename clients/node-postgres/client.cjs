// Sends commands to gcache, behind a circuit breaker.
const { counts, warnOnce } = require("./report.cjs");
const { RespPool } = require("./resp.cjs");
const { Expected } = require("./settings.cjs");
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
 */

/** Methods return null instead of failing. */
class Gcache {
  /** @type {Set<string>} */
  unmatched = new Set();
  #pool;
  /** @type {Promise<unknown> | null} */
  #refresh = null;
  /** @type {Expected | null} */
  #session = null;
  #sessionCommand;
  #sessionExpiresAt = 0;
  #retryAt = 0;
  /** @type {{command: string[], at: number} | null} */
  #failure = null;

  /** @param {Required<import("./types.cjs").Options>} options */
  constructor(options) {
    this.options = options;
    this.#sessionCommand = ["GCACHE.SESSION", options.group];
    this.#pool = new RespPool(options);
  }

  /** The last reply to GCACHE.SESSION, or null while gcache is unavailable. */
  session() {
    if (!this.#failure) return this.#session;
    const [now, { at, command }] = [performance.now(), this.#failure];
    // A frontend without working nodes still answers GCACHE.SESSION.
    if (now >= this.#retryAt) this.#probe(now < at + REPLAY_MS ? command : this.#sessionCommand);
    return null;
  }

  get needsRefresh() {
    return !this.#failure && performance.now() >= this.#sessionExpiresAt;
  }

  refresh() {
    return (this.#refresh ??= this.#pool
      .send(this.#sessionCommand)
      .then((reply) => this.#setSession(reply))
      .catch((error) => this.#fail(this.#sessionCommand, error))
      .finally(() => (this.#refresh = null)));
  }

  /** @param {unknown} reply */
  #setSession(reply) {
    if (reply !== this.#session?.reply) this.#session = reply ? new Expected(String(reply)) : null;
    this.#sessionExpiresAt = performance.now() + SESSION_MS;
    if (!this.#session || this.#session.comparison) return;
    warnOnce("gcache is bypassed until it reports its settings: upgrade it, and run `gcache cluster finalize`");
    this.#session = null;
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
