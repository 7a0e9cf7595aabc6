// Waits for a reply beyond the hook's timeout, for as long as probes show that gcache is loading the result.

// A reply that takes longer is probed. A load is awaited in pauses, each a share of the time so far.
const PROMPT_MS = 20;
const PAUSE_SHARE = 0.1;
const MIN_PAUSE_MS = 5;
const MAX_PAUSE_MS = 100;
// Shares of the hook's timeout: the interval between probes, and the time that they have to find the load.
const PROBE_INTERVAL = 0.3;
const PROBE_TIMEOUT = 0.6;
// Until a load is found, the interval is at most this multiple of the time so far.
const PROBE_BACKOFF = 2;

/** A reply is overdue, although gcache answers probes. */
class StalledError extends Error {}

/** The database has failed a waiting read, with the error in `cause`. */
class WaiterError extends Error {}

/**
 * @typedef {object} Waiter A database session that waits. Its functions reject with the database's errors.
 * @property {number} statementTimeoutMs
 * @property {(ms: number) => Promise<unknown>} pause
 * @property {(() => Promise<unknown>) | null} timeOut Null for a statement that has been fast. The fault may then be
 *   gcache's, so the database gets a try.
 */

/** @type {Waiter} For a read without a session to pause in, which waits for no longer than the timeout. */
const SLEEPER = {
  statementTimeoutMs: Infinity,
  pause: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
  timeOut: null,
};

/** @param {unknown} cause */
function failWaiter(cause) {
  throw new WaiterError("the wait has failed", { cause });
}

class Wait {
  #waiter;
  #probe;
  #timeoutMs;
  #limitMs;
  #startedAt = performance.now();
  #probedAt = this.#startedAt;
  #giveUpAt = Infinity;
  #loadMs = 0;
  #isProbing = false;
  #isAlive = false;
  /** Ends a sleep. */
  #wake = () => {};

  /**
   * @param {Waiter} waiter
   * @param {() => Promise<number | null>} probe Returns for how long the load has run, or null if there is none.
   * @param {number} timeoutMs
   * @param {number} limitMs
   */
  constructor(waiter, probe, timeoutMs, limitMs) {
    this.#waiter = waiter;
    this.#probe = probe;
    this.#timeoutMs = timeoutMs;
    this.#limitMs = limitMs + timeoutMs;
  }

  /** @param {Promise<unknown>} reply */
  async until(reply) {
    let isSettled = false;
    const settle = () => ((isSettled = true), this.#wake());
    reply.then(settle, settle);
    await this.#sleep(Math.min(PROMPT_MS, this.#timeoutMs * PROBE_INTERVAL));
    while (!isSettled) await this.#step(performance.now());
    return reply;
  }

  /** @param {number} now */
  async #step(now) {
    const [{ statementTimeoutMs, pause, timeOut }, elapsedMs] = [this.#waiter, now - this.#startedAt];
    // Only a running load shows that the statement itself is too slow.
    if (Math.min(elapsedMs, this.#loadMs) >= statementTimeoutMs) {
      if (!timeOut) throw new StalledError("timeout");
      await timeOut().catch(failWaiter);
    }
    if (now >= this.#giveUpAt) throw new (this.#isAlive ? StalledError : Error)("timeout");
    if (this.#loadMs && elapsedMs >= this.#limitMs) throw new StalledError("timeout");
    if (now >= this.#probeAt && !this.#isProbing) this.#runProbe(now);
    const longestMs = Math.min(elapsedMs * PAUSE_SHARE, MAX_PAUSE_MS, Math.min(this.#probeAt, this.#giveUpAt) - now);
    const ms = Math.min(Math.max(longestMs, MIN_PAUSE_MS), statementTimeoutMs / 4);
    // A slow hit must cost the database nothing.
    await (this.#loadMs ? pause(ms).catch(failWaiter) : this.#sleep(ms));
    // A stalled event loop uses up only a part of the timeout.
    this.#giveUpAt += Math.max(0, performance.now() - now - ms - this.#timeoutMs * PAUSE_SHARE);
  }

  /** @type {(ms: number) => Promise<void>} */
  #sleep(ms) {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, ms);
      this.#wake = () => (clearTimeout(timer), resolve());
    });
  }

  get #probeAt() {
    const backoffMs = this.#loadMs ? Infinity : PROBE_BACKOFF * (this.#probedAt - this.#startedAt);
    const regularAt = this.#probedAt + Math.min(backoffMs, this.#timeoutMs * PROBE_INTERVAL);
    return Math.min(regularAt, this.#startedAt + this.#waiter.statementTimeoutMs);
  }

  /** @param {number} now */
  async #runProbe(now) {
    [this.#isProbing, this.#probedAt] = [true, now];
    if (this.#giveUpAt === Infinity) {
      const dueAt = this.#startedAt + Math.min(this.#timeoutMs * PROBE_INTERVAL, this.#waiter.statementTimeoutMs);
      [this.#giveUpAt, this.#isAlive] = [Math.max(now, dueAt) + this.#timeoutMs * PROBE_TIMEOUT, false];
    }
    try {
      const ms = await this.#probe();
      if (ms !== null) [this.#loadMs, this.#giveUpAt] = [Math.max(ms, 1), Infinity];
      this.#isAlive = true;
    } catch {
      this.#isAlive = false;
    }
    this.#isProbing = false;
  }
}

module.exports = { SLEEPER, StalledError, Wait, WaiterError };
