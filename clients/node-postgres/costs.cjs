// Limits what a statement and a request can lose by waiting for gcache's barriers.
const { MAX_AGE_MS } = require("./freshness.cjs");

// A statement starts with gcache. Its 8th, 16th and 32nd read, and then every 64th, measure the other route.
const FIRST_TRIALS = [8, 16, 32];
const TRIAL_INTERVAL = 64;
// The weight of a new sample in a moving average.
const WEIGHT = 0.25;
// An execution of this time, and of this many hits, is never repeated for a trial.
const SLOW_MS = 100;
const SLOW_HITS = 10;
// A hit of unknown load time may be a slow report's, so it counts as this share of a read before the first trial.
const UNKNOWN_SHARE = 1 / 128;
// In hits: the price of a sync, and a request's first and greatest credit.
const SYNC_PRICE = 2;
const FIRST_CREDIT = 2;
const MAX_CREDIT = 16;
// After a write, a statement begins no sync while its reloads exceed its hits by this many. The count has a limit.
const FUTILE_RELOADS = 8;
const MAX_RELOADS = 10;
// This many cacheable reads in a row suggest that more will follow and share a sync.
const MAX_DIVERTED = 4;
// A request pauses after one futile wait that any statement might meet, as for a lagging stream, or two long ones.
const FUTILE_WAIT_MS = 50;
const LONG_WAIT_MS = 250;
// Its fast statements also pause once two or more syncs in a row were slow, and have together cost it this much.
const SLOW_SYNC_MS = 20;
const MAX_LAG_MS = 100;

// Mostly the time of the barrier and the session check, which is the same for all statements.
let hitMs = 1;

/** @type {(old: number, sample: number) => number} */
const average = (old, sample) => (old === Infinity ? sample : old + (sample - old) * WEIGHT);

/** Chooses between the database and gcache for the reads of one statement that share no sync. */
class Cost {
  wasFast = false;
  reloads = 0;
  #reads = 0;
  #databaseMs = Infinity;

  /** @param {string} outcome */
  recordOutcome(outcome) {
    if (outcome === "hit") this.reloads = Math.max(this.reloads - 1, 0);
    else if (outcome === "invalidated") this.reloads = Math.min(this.reloads + 1, MAX_RELOADS);
  }

  prefersCache() {
    // The first reads count when they end, because concurrent ones may all be waiting for one slow load.
    if (this.#reads < FIRST_TRIALS[0] - 1) return true;
    this.#reads = Math.floor(this.#reads) + 1;
    const isTrial = FIRST_TRIALS.includes(this.#reads) || this.#reads % TRIAL_INTERVAL === 0;
    return this.#databaseMs >= hitMs !== isTrial;
  }

  /**
   * Returns whether it was slow.
   * @param {number} ms
   */
  recordExecution(ms) {
    this.wasFast = ms < SLOW_MS || ms < SLOW_HITS * hitMs;
    if (this.wasFast) return false;
    this.#reads = 0;
    return true;
  }

  /** @param {number} ms */
  recordDatabase(ms) {
    this.#databaseMs = average(this.#databaseMs, ms);
  }

  /**
   * @param {number} ms
   * @param {import("./client.cjs").Answer | null} answer
   */
  recordCache(ms, answer) {
    if (this.#reads < FIRST_TRIALS[0] - 1) this.#reads += answer?.isHit && !this.wasFast ? UNKNOWN_SHARE : 1;
    // A miss is an upper bound for a hit.
    if (answer && (answer.isHit || ms < hitMs)) hitMs = average(hitMs, ms);
  }
}

/** One request's credit for syncs. Each uncached statement requires a new one, which costs more than a read. */
class Budget {
  pausedUntil = 0;
  laggingUntil = 0;
  #lagMs = 0;
  #pauseMs;
  #longWaitAt = -Infinity;
  #credit = FIRST_CREDIT;
  #diverted = 0;
  #syncedAt = 0;
  #hasWritten = false;

  /** @param {number} pauseMs */
  constructor(pauseMs) {
    this.#pauseMs = pauseMs;
  }

  /**
   * @param {string} skip
   * @param {number} sentAt
   * @param {number} now
   */
  recordDecline(skip, sentAt, now) {
    let shouldPause = ["briefly", "stalled"].includes(skip) && now - sentAt >= FUTILE_WAIT_MS;
    if (now - sentAt >= LONG_WAIT_MS) {
      shouldPause ||= sentAt < this.#longWaitAt + this.#pauseMs;
      this.#longWaitAt = now;
    }
    if (shouldPause) this.pausedUntil = now + this.#pauseMs;
  }

  /**
   * One for each lifetime of a sync is free.
   * @param {Cost} cost
   * @param {number} now
   */
  affordsSync(cost, now) {
    const hasCredit = this.#credit > 0 || now >= this.#syncedAt + MAX_AGE_MS;
    const isFutile = this.#hasWritten && cost.reloads >= FUTILE_RELOADS;
    return (hasCredit && !isFutile) || this.#diverted >= MAX_DIVERTED;
  }

  /**
   * The change stream can be slow without ever timing out.
   * @param {number} sentAt
   * @param {number} now
   */
  recordSync(sentAt, now) {
    const ms = Math.min(now - sentAt, MAX_LAG_MS / 2);
    [this.#credit, this.#diverted, this.#syncedAt] = [Math.max(this.#credit - SYNC_PRICE, -1), 0, now];
    this.#lagMs = ms >= SLOW_SYNC_MS ? this.#lagMs + ms : 0;
    if (this.#lagMs >= MAX_LAG_MS) this.laggingUntil = now + this.#pauseMs;
  }

  recordAnswer() {
    this.#credit = Math.min(this.#credit + 1, MAX_CREDIT);
  }

  /**
   * @param {boolean} isDiverted
   * @param {boolean} mayWrite
   */
  recordDatabase(isDiverted, mayWrite) {
    this.#hasWritten ||= mayWrite;
    this.#diverted = isDiverted ? this.#diverted + 1 : 0;
  }
}

module.exports = { Budget, Cost };
