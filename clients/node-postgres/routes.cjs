// Remembers what gcache has declined, so that those reads cost no round trip, and what is worth storing.
const { Cost } = require("./costs.cjs");
const { hasPrivateLiterals, parameterize, redact } = require("./literals.cjs");
const { remember } = require("./memo.cjs");
const { Stopwatch } = require("./stopwatch.cjs");

// More consecutive declines than these skip the statement, whatever its arguments.
const TOLERATED_DECLINES = 3;
// A skip ends after a number of reads or a time. Both double with each decline.
const FIRST_SKIP_READS = 16;
const FIRST_SKIP_MS = 250;
const MAX_DOUBLINGS = 5;
const MAX_KEYS = 256;
// A statement's credit for storing results: the first and greatest, and what a hit and any read earn.
const MAX_FILL_CREDIT = 256;
const FILLS_PER_HIT = 4;
const FILLS_PER_READ = 1 / 32;
// A fill that needs a sync of its own counts as this many, if it takes the last credit.
const FILLS_PER_SYNC = 16;

/** The reads of one statement. A key stands for its arguments. */
class Route {
  cost = new Cost();
  stopwatch = new Stopwatch();
  /** The outcome of the last reply, if that had no result. */
  cause = "";
  /** @type {Map<number, null>} These are worth a round trip whatever the statement's other arguments are. */
  slow = new Map();
  /** @type {Map<number, {until: number, doublings: number, cause: string}>} */
  #declined = new Map();
  /** @type {Map<number, number>} Sent during a skip, until this many declines. gcache could see no reuse otherwise. */
  #sampled = new Map();
  #declines = 0;
  #skippedReads = 0;
  #skipUntil = 0;
  #fillCredit = MAX_FILL_CREDIT;
  #shape;
  #sql = "";

  /** @param {string} shape */
  constructor(shape) {
    this.#shape = shape;
  }

  /**
   * The text as it would be recorded, and else without literals.
   * @param {{recordLiterals: boolean}} options
   */
  reportedSql({ recordLiterals }) {
    return (this.#sql ||= recordLiterals || !hasPrivateLiterals(this.#shape) ? this.#shape : redact(this.#shape));
  }

  /**
   * The outcome of a read that is to be skipped, and else empty.
   * @param {number} key
   * @param {number} now
   */
  skips(key, now) {
    const declined = this.#declined.get(key);
    if (declined && now < declined.until) return declined.cause;
    if (now >= this.#skipUntil || this.#sampled.has(key) || this.slow.has(key) || this.#skippedReads-- <= 0) return "";
    return this.cause || "declined";
  }

  /** Called once for each read. Storing results that are never read again only costs time. */
  shouldStore() {
    this.#fillCredit = Math.min(this.#fillCredit + FILLS_PER_READ, MAX_FILL_CREDIT);
    return this.#fillCredit > 0;
  }

  /** @param {boolean} hasOwnSync */
  recordFill(hasOwnSync) {
    this.#fillCredit -= hasOwnSync && this.#fillCredit <= 1 ? FILLS_PER_SYNC : 1;
  }

  recordStoreHit() {
    this.#fillCredit += FILLS_PER_HIT;
    this.cost.recordOutcome("hit");
  }

  /**
   * Whether the last execution was fast, and none with these arguments was slow.
   * @param {number} key
   */
  isFast(key) {
    return this.cost.wasFast && !this.slow.has(key);
  }

  /**
   * @param {number} key
   * @param {number} ms The time of an execution, by gcache or by the application.
   */
  recordTime(key, ms) {
    if (this.cost.recordExecution(ms)) put(this.slow, key, null);
    else this.slow.delete(key);
  }

  /**
   * @param {number} key
   * @param {string} skip The parameter of gcache's status, or empty.
   * @param {string} cause The read's outcome, unless it was served.
   */
  recordAdvice(key, skip, cause) {
    const isServed = !(this.cause = cause);
    const [declined, chances, now] = [this.#declined.get(key), this.#sampled.get(key), performance.now()];
    this.#declined.delete(key);
    this.#sampled.delete(key);
    if (!skip) {
      this.#declines = this.#skippedReads = 0;
      return;
    }
    if (skip === "arguments" || skip === "stalled") {
      const doublings = declined ? Math.min(declined.doublings + 1, MAX_DOUBLINGS) : 2;
      put(this.#declined, key, { until: now + (FIRST_SKIP_MS << doublings), doublings, cause: cause || "declined" });
      if (declined) return;
    } else if (skip === "statement") {
      if (isServed || chances !== 1) put(this.#sampled, key, isServed ? 2 : 1);
      if (isServed || chances) return;
      this.#declines = Math.max(this.#declines, TOLERATED_DECLINES);
    }
    const doublings = Math.min(this.#declines++ - TOLERATED_DECLINES, MAX_DOUBLINGS);
    if (doublings < 0) return;
    this.#skippedReads = FIRST_SKIP_READS << doublings;
    this.#skipUntil = now + (FIRST_SKIP_MS << (skip === "briefly" ? 0 : doublings));
  }
}

/** @type {<T>(table: Map<number, T>, key: number, value: T) => void} */
function put(table, key, value) {
  if (table.size >= MAX_KEYS) table.delete(Number(table.keys().next().value));
  table.set(key, value);
}

/**
 * FNV-1a. A collision only changes a route.
 * @param {number} seed
 * @param {string} text
 */
function hash(seed, text) {
  for (let index = 0; index <= text.length; index++) seed = Math.imul(seed ^ (text.charCodeAt(index) || 0), 16777619);
  return seed;
}

const routeOfShape = remember((shape) => new Route(shape));

/** Texts that differ only in comments, inlined arguments or the lengths of lists have one route. */
const routeOf = remember((text) => ({ route: routeOfShape(parameterize(text)), textKey: hash(1, text) }));

/** @type {(statement: import("./client.cjs").Statement) => number} */
const keyOf = ({ textKey, values }) => values.reduce((key, value) => hash(key, value ?? "\0"), textKey);

module.exports = { Route, keyOf, routeOf };
