// Sums the outcomes and database times of the application's statements, and sends them with GCACHE.REPORT.
const { Estimator } = require("./timing.cjs");

const INTERVAL_MS = 10000;
// Further statements are counted without their SQL.
const MAX_STATEMENTS = 2048;
const MAX_TOTAL_CHARS = 2 << 20;
const MAX_COMMAND_BYTES = 255 << 10;
// Longer than a listed statement, and fits in a command however it is escaped.
const MAX_SQL_CHARS = 20000;
// Further causes of bypasses are only logged, and longer arguments are truncated.
const MAX_CAUSES = 64;
const MAX_ARGUMENT_CHARS = 128;
// The factor by which each hit moves the estimate of the median.
const MEDIAN_STEP = 1.05;

/** Its failures affect no read, and it never keeps the process alive. */
class Usage {
  #options;
  #pool;
  /** @type {Map<string, Record<string, [count: number, ms: number]>>} By SQL and outcome. */
  #tallies = new Map();
  /** @type {Map<string, {name: string, arguments: string[], count: number}>} */
  #bypasses = new Map();
  #chars = 0;
  #estimator = new Estimator();
  /** @type {Map<boolean, number>} By whether the read has a barrier of its own. */
  #hitMs = new Map();
  /** Whether the last reply to GCACHE.SESSION was not null. */
  hasGroupStarted = false;

  /**
   * @param {{mode: string, group: string}} options
   * @param {import("./resp.cjs").RespPool} pool
   */
  constructor(options, pool) {
    this.#options = options;
    this.#pool = pool;
    // Unlike `beforeExit`, this also follows process.exit(), and makes no listener of the application run twice.
    process.once("exit", () => this.hasGroupStarted && pool.sendLast(this.#takeCommands()));
  }

  /**
   * @param {string} sql
   * @param {string} outcome
   * @param {number} ms
   */
  add(sql, outcome, ms) {
    if (this.#options.mode === "record") return;
    let outcomes = this.#tallies.get(sql);
    if (!outcomes) {
      if (!this.#tallies.size) this.#schedule();
      if (this.#tallies.size >= MAX_STATEMENTS || this.#chars + sql.length > MAX_TOTAL_CHARS) sql = "";
      this.#chars += sql.length;
      this.#tallies.set(sql, (outcomes = this.#tallies.get(sql) ?? {}));
    }
    const tally = (outcomes[outcome] ??= [0, 0]);
    tally[0] += 1;
    tally[1] += this.#estimator.databaseMs(sql, outcome, ms);
  }

  /**
   * Follows `add` for a read with the outcome `session`.
   * @param {import("./bypasses.cjs").Cause[]} causes
   */
  addBypass(causes) {
    for (const cause of causes) {
      const known = this.#bypasses.get(String(cause));
      if (known) known.count++;
      else if (this.#bypasses.size < MAX_CAUSES) {
        const [name, ...values] = cause.map((it) => [...it].slice(0, MAX_ARGUMENT_CHARS).join(""));
        this.#bypasses.set(String(cause), { name, arguments: values, count: 1 });
      }
    }
  }

  /**
   * Moves the estimate of a typical hit's wait, faster downwards, because the first hits are slow.
   * @param {string} after
   * @param {number} ms
   */
  recordHit(after, ms) {
    const typical = this.typicalHitMs(after) || ms;
    this.#hitMs.set(after === "now", Math.min(typical * MEDIAN_STEP, Math.max(ms, typical / MEDIAN_STEP), 2 * ms));
  }

  /** @param {string} after */
  typicalHitMs(after) {
    return this.#hitMs.get(after === "now") ?? 0;
  }

  #schedule() {
    setTimeout(() => this.#send().catch(() => {}), INTERVAL_MS).unref();
  }

  /** Keeps the tallies for as long as gcache is unreachable. */
  async #send() {
    try {
      this.hasGroupStarted = Boolean(await this.#pool.sendInBackground(["GCACHE.SESSION", this.#options.group]));
    } catch {
      return this.#schedule();
    }
    if (!this.hasGroupStarted) return this.#schedule();
    for (const command of this.#takeCommands()) await this.#pool.sendInBackground(command);
  }

  *#entries() {
    for (const [sql, outcomes] of this.#tallies) {
      for (const tally of Object.values(outcomes)) tally[1] = Math.round(tally[1] * 1000);
      yield JSON.stringify({ sql: sql.slice(0, MAX_SQL_CHARS), outcomes });
    }
    for (const it of this.#bypasses.values()) yield JSON.stringify({ sql: "", outcomes: {}, bypasses: [it] });
  }

  #takeCommands() {
    /** @type {string[][]} */
    const reports = [];
    let bytes = Infinity;
    for (const entry of this.#entries()) {
      const size = Buffer.byteLength(entry) + 1;
      if ((bytes += size) > MAX_COMMAND_BYTES) {
        reports.push([]);
        bytes = size;
      }
      reports[reports.length - 1].push(entry);
    }
    [this.#tallies, this.#bypasses, this.#chars] = [new Map(), new Map(), 0];
    return reports.map((entries) => ["GCACHE.REPORT", this.#options.group, `[${entries}]`]);
  }
}

module.exports = { Usage };
