// Chooses between the database and gcache for reads that share no token, by their measured times.
const { isValid } = require("./tokens.cjs");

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
// In hits: the price of a token with and without a round trip of its own, and a request's first and greatest credit.
const TOKEN_PRICE = 2;
const ATTACHED_TOKEN_PRICE = 1;
const FIRST_CREDIT = 3;
const MAX_CREDIT = 16;
// A statement gets no credit after this many of its tokens in a row, besides a request's first, served one read each.
const MAX_LONE_TOKENS = 8;
// It does not get the first either, if it usually misses and its last reads, this many, went to the database.
const MAX_DATABASE_READS = 8;
// This many cacheable reads in a row suggest that more will follow and share a token.
const MAX_DIVERTED = 4;
// A token is attached to a statement once it would have been used after this share of its recent executions.
const MIN_TOKEN_DEMAND = 0.6;
// A request pauses after one futile wait that any statement might meet, as for a lagging stream, or two long ones.
const FUTILE_WAIT_MS = 50;
const LONG_WAIT_MS = 250;
// Its fast statements also pause once two or more new tokens in a row were slow, and have together cost it this much.
const SLOW_TOKEN_MS = 20;
const MAX_LAG_MS = 100;

// Mostly the time of the barrier and the session check, which is the same for all statements.
let hitMs = 1;

/** @type {(old: number, sample: number) => number} */
const average = (old, sample) => (old === Infinity ? sample : old + (sample - old) * WEIGHT);

class Cost {
  loneTokens = 0;
  tokenDemand = 0;
  wasFast = false;
  #reads = 0;
  #databaseReads = 0;
  #missShare = 0;
  #databaseMs = Infinity;

  prefersCache() {
    // The first reads count when they end, because concurrent ones may all be waiting for one slow load.
    if (this.#reads < FIRST_TRIALS[0] - 1) return true;
    this.#reads = Math.floor(this.#reads) + 1;
    const isTrial = FIRST_TRIALS.includes(this.#reads) || this.#reads % TRIAL_INTERVAL === 0;
    return this.#databaseMs >= hitMs !== isTrial;
  }

  /** Counts an execution as one whose token is unused, until `Budget.recordCache` corrects that. */
  wantsToken() {
    const demand = this.tokenDemand;
    this.tokenDemand = average(demand, 0);
    return demand > MIN_TOKEN_DEMAND;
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

  /** So few reads neither warm the cache nor let gcache judge the statement. */
  isFutile() {
    return this.#databaseReads >= MAX_DATABASE_READS && this.#missShare > 0.5;
  }

  /** @param {boolean} isHit */
  recordAnswer(isHit) {
    [this.#databaseReads, this.#missShare] = [0, average(this.#missShare, Number(!isHit))];
  }

  /** @param {number} ms */
  recordDatabase(ms) {
    this.#databaseReads += 1;
    this.#databaseMs = average(this.#databaseMs, ms);
  }

  /**
   * @param {number} ms
   * @param {import("./client.cjs").Reply} reply
   */
  recordCache(ms, { answer }) {
    if (this.#reads < FIRST_TRIALS[0] - 1) this.#reads += answer?.isHit && !this.wasFast ? UNKNOWN_SHARE : 1;
    // A miss is an upper bound for a hit.
    if (answer && (answer.isHit || ms < hitMs)) hitMs = average(hitMs, ms);
  }
}

/**
 * What one request may still lose to gcache.
 *
 * Each statement on the database makes the next hit take a new token, which costs more than a cheap read.
 */
class Budget {
  pausedUntil = 0;
  laggingUntil = 0;
  /**
   * The last uncached read, and the ticket of the token that was or could have been attached to it.
   * @type {{cost: Cost, ticket: import("./tokens.cjs").Ticket} | null}
   */
  carrier = null;
  #lagMs = 0;
  #token = "";
  #pauseMs;
  #longWaitAt = -Infinity;
  #credit = FIRST_CREDIT;
  #diverted = 0;
  #needsToken = false;
  /** @type {Cost | null} The statement that took the current token. */
  #payer = null;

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
   * The first hit after a token waits for the change stream, which can be slow without ever timing out.
   * @param {string} token
   * @param {number} sentAt
   * @param {number} now
   */
  recordHit(token, sentAt, now) {
    if (token === this.#token) return;
    const ms = Math.min(now - sentAt, MAX_LAG_MS / 2);
    [this.#token, this.#lagMs] = [token, ms >= SLOW_TOKEN_MS ? this.#lagMs + ms : 0];
    if (this.#lagMs >= MAX_LAG_MS) this.laggingUntil = now + this.#pauseMs;
  }

  /** @param {Cost} cost */
  affordsToken(cost) {
    const hasCredit = !this.#payer || (this.#credit > 0 && cost.loneTokens < MAX_LONE_TOKENS);
    return !this.#needsToken || (hasCredit && !cost.isFutile()) || this.#diverted >= MAX_DIVERTED;
  }

  /** @param {boolean} isDiverted */
  recordDatabase(isDiverted) {
    [this.#needsToken, this.#diverted] = [true, isDiverted ? this.#diverted + 1 : 0];
  }

  /**
   * @param {Cost} cost
   * @param {boolean} isServed
   * @param {boolean} hadToken
   */
  recordCache(cost, isServed, hadToken) {
    if (this.#payer && !this.#needsToken) this.#payer.loneTokens = 0;
    else if (isServed) [cost.loneTokens, this.#payer] = [cost.loneTokens + (this.#payer ? 1 : 0), cost];
    if (this.carrier && isValid(this.carrier.ticket) && isServed && cost.loneTokens < MAX_LONE_TOKENS) {
      this.carrier.cost.tokenDemand += WEIGHT;
      this.carrier = null;
    }
    const price = hadToken ? ATTACHED_TOKEN_PRICE : TOKEN_PRICE;
    const credit = this.#credit + Number(isServed) - (this.#needsToken ? price : 0);
    [this.#credit, this.#needsToken, this.#diverted] = [Math.max(0, Math.min(credit, MAX_CREDIT)), false, 0];
  }
}

module.exports = { Budget, Cost };
