// Estimates the database's part of a wait, without the network and the time spent waiting for a CPU.

// The database's time for one of the hook's own queries. The rest of the fastest ones is the round trip.
const TOKEN_MS = 0.1;
// The factor by which a statement's fastest time ages with each execution.
const FASTEST_GROWTH = 1.05;
// The corrections grow in steps, so that a few slow queries do not matter. The delay settles near the 90th percentile.
const STEP_UP = 1.2;
const STEP_DOWN = 0.98;
const FIRST_STEP_MS = 0.02;
const MAX_DELAY_MS = 50;
// A statement's first load can take this long on a cold connection, and may be the only measure of all its hits.
const COLD_MS = 50;
const FIRST_LOAD_MS = 1;
const MAX_STATEMENTS = 2048;

/** @type {(ms: number) => number} */
const raised = (ms) => Math.max(ms * STEP_UP, FIRST_STEP_MS);

/** The hook's own queries are all cheap, so their variation shows how long any statement may have been delayed. */
class Estimator {
  /** @type {Map<string, Record<string, number>>} By SQL and outcome. */
  #fastestMs = new Map();
  #delayMs = 0;
  #roundTripMs = 0;

  /**
   * @param {string} sql
   * @param {string} outcome
   * @param {number} ms
   */
  databaseMs(sql, outcome, ms) {
    if (!ms) return 0;
    if (this.#fastestMs.size > MAX_STATEMENTS) this.#fastestMs.clear();
    const known = this.#fastestMs.get(sql) ?? {};
    const isFirstLoad = outcome === "miss" && !known.miss;
    const fastestMs = Math.min(ms, (known[outcome] ?? ms) * FASTEST_GROWTH);
    known[outcome] = Math.max(fastestMs, TOKEN_MS);
    this.#fastestMs.set(sql, known);
    if (isFirstLoad && ms > FIRST_LOAD_MS && ms < COLD_MS) return FIRST_LOAD_MS;
    if (outcome === "token") {
      const isLonger = ms - fastestMs > this.#delayMs;
      this.#delayMs = isLonger ? Math.min(raised(this.#delayMs), MAX_DELAY_MS) : this.#delayMs * STEP_DOWN;
      this.#roundTripMs = Math.min(raised(this.#roundTripMs), Math.max(fastestMs - TOKEN_MS, 0));
    }
    return Math.max(Math.max(fastestMs, ms - this.#delayMs) - this.#roundTripMs, Math.min(ms, TOKEN_MS));
  }
}

module.exports = { Estimator };
