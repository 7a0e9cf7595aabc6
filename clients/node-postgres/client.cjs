// Sends commands to gcache, behind a circuit breaker.
const freshness = require("./freshness.cjs");
const { counts } = require("./report.cjs");
const { ProofError, ReplyError, RespPool } = require("./resp.cjs");
const { parseSession } = require("./settings.cjs");
const { MAX_AGE_MS, Store, digest } = require("./store.cjs");
const { Usage } = require("./usage.cjs");
const { SLEEPER, StalledError, Wait, WaiterError } = require("./waiting.cjs");

const SESSION_MS = 1000;
const RETRY_MS = 1000;
// After a sync has failed this slowly, as during a lag of the stream, the next one waits for RETRY_MS.
const FUTILE_SYNC_MS = 50;
// The size of the remembered replies to GCACHE.RECIPE, counting at least the second figure for each.
const MAX_RECIPE_CHARS = 512 << 10;
const MIN_RECIPE_CHARS = 128;
const MAX_KNOWN_COLUMNS = 2048;
// For one outage.
const MAX_WARNINGS = 4;
// Errors of one statement, which say nothing about gcache's health.
const STATEMENT_ERROR = / (bad-(key|value|statement|after)|[a-z-]*too-large)$/;
const LOAD_ERROR = / (overloaded|origin-[a-z]*)$/;
const TOKEN_ERROR = /^(?:(NOAUTH)|WRONGPASS|NOPERM) /;

/**
 * @typedef {object} Statement
 * @property {string} text
 * @property {number} textKey
 * @property {(string | null)[]} values
 * @property {number} bytes Of the values.
 * @property {string} zone The session's TimeZone, or empty for UTC. It is set once the session has been checked.
 */
/**
 * @typedef {{columns: {name: string, type: number}[], rows: (string | null)[][], isHit: boolean}} Answer
 * @typedef {object} Reply
 * @property {Answer | null} answer
 * @property {string} skip That of gcache's status, or `stalled` if the reply was overdue.
 * @property {number | null} loadMs
 * @property {number} ageMs At least that of the answer.
 * @property {string} outcome For the report.
 */

/** @type {(skip: string, outcome: string) => Reply} */
const decline = (skip, outcome) => ({ answer: null, skip, loadMs: null, ageMs: 0, outcome });
/** @type {(error: unknown) => string} The detail of a query's error can quote an argument. */
const reasonOf = (error) => String(Object(error).message).split(/[:'"]/)[0];

/**
 * Empty if the error may be an outage.
 * @param {unknown} error
 */
function skipFor(error) {
  if (error instanceof StalledError) return "stalled";
  if (LOAD_ERROR.test(reasonOf(error))) return "briefly";
  return STATEMENT_ERROR.test(reasonOf(error)) ? "arguments" : "";
}

/** @param {string} status */
function adviceOf(status) {
  const load = /; load=(\d+)/.exec(status);
  return { skip: /; skip=(\w+)/.exec(status)?.[1] ?? "", loadMs: load && Number(load[1]) };
}

/** Methods decline or return null instead of failing. */
class Gcache {
  /** @type {Map<string, {recipe: import("./recipes.cjs").Recipe, askedAt: number}>} By the digest of a text. */
  #recipes = new Map();
  #recipeChars = 0;
  /** @type {{ticket: freshness.Ticket, done: Promise<boolean>} | null} */
  #sync = null;
  /** @type {Promise<boolean> | null} Starts once `#sync` has ended. */
  #nextSync = null;
  #syncAgainAt = 0;
  /** @type {Map<number, {id: string, columns: Answer["columns"]}>} After a collision, gcache sends the columns again. */
  #columns = new Map();
  #pool;
  /** @type {Promise<unknown> | null} */
  #refresh = null;
  /** @type {import("./settings.cjs").Expected | null} */
  #session = null;
  #sessionCommand;
  #sessionExpiresAt = 0;
  #retryAt = 0;
  /** @type {string[] | null} While the breaker is open: a command that loads nothing, and whose success closes it. */
  #failure = null;
  /** @type {Set<string>} The causes that were logged since it opened. */
  #warnings = new Set();

  /** @param {Required<import("./types.cjs").Options>} options */
  constructor(options) {
    this.options = options;
    this.isServing = options.mode === "serve";
    this.store = new Store(options.shareTokens !== false && options.mode !== "record" ? options.storeBytes : 0);
    this.#sessionCommand = ["GCACHE.SESSION", options.group];
    this.#pool = new RespPool(options);
    this.usage = new Usage(options, this.#pool);
  }

  /** The last reply to GCACHE.SESSION, or null while gcache is unavailable. */
  session() {
    if (!this.#failure) return this.#session;
    if (performance.now() >= this.#retryAt) this.#recover(this.#failure);
    return null;
  }

  isDown() {
    return Boolean(this.#failure) && !this.session();
  }

  get needsRefresh() {
    return !this.#failure && performance.now() >= this.#sessionExpiresAt;
  }

  refresh() {
    return (this.#refresh ??= this.#pool
      .send(this.#sessionCommand)
      .then((reply) => this.#setSession(reply))
      .catch((error) => {
        counts.errors++;
        this.#openBreaker(this.#sessionCommand, error.message);
      })
      .finally(() => (this.#refresh = null)));
  }

  /** @param {unknown} reply */
  #setSession(reply) {
    if (reply !== this.#session?.reply) this.#session = reply ? parseSession(String(reply)) : null;
    this.#sessionExpiresAt = performance.now() + SESSION_MS;
    this.usage.hasGroupStarted = Boolean(reply);
  }

  get maySync() {
    return this.options.shareTokens !== false && performance.now() >= this.#syncAgainAt;
  }

  /**
   * Returns whether the store now reflects what this process can know. Concurrent calls share a command.
   * @param {boolean} isNew Whether it must also reflect what other processes have committed before this call.
   * @returns {Promise<boolean>}
   */
  sync(isNew = false) {
    if (!this.#sync) {
      const ticket = freshness.ticket();
      return (this.#sync = { ticket, done: this.#sendSync(ticket).finally(() => (this.#sync = null)) }).done;
    }
    if (!isNew && freshness.isValid(this.#sync.ticket)) return this.#sync.done;
    return (this.#nextSync ??= this.#sync.done.then(() => {
      this.#nextSync = null;
      return this.sync();
    }));
  }

  /** @param {freshness.Ticket} ticket */
  async #sendSync(ticket) {
    const [command, sentAt] = [["GCACHE.SYNC", this.options.group], performance.now()];
    if (!this.maySync || this.#failure) return false;
    try {
      const reply = await this.#pool.send([...command, this.store.cursor.text]);
      if (reply) {
        this.store.apply(JSON.parse(String(reply)));
        freshness.recordSync(ticket);
        return true;
      }
      if (performance.now() >= sentAt + FUTILE_SYNC_MS) this.#syncAgainAt = performance.now() + RETRY_MS;
    } catch (error) {
      await this.#fail([...command, "0"], error);
    }
    return false;
  }

  /** @param {string} key */
  stored(key) {
    return this.#session && this.store.get(key, this.#session.ttlMs);
  }

  /**
   * Null if no statement matches or gcache fails, and empty if the results must not be stored.
   * @param {Statement} statement
   * @param {boolean} mayAsk
   * @returns {Promise<import("./recipes.cjs").Recipe | null>}
   */
  async recipe(statement, mayAsk) {
    const [key, askedAt] = [digest(statement.text), performance.now()];
    const known = this.#recipes.get(key);
    const lifetimeMs = this.store.statements.has(known?.recipe.statement ?? "") ? MAX_AGE_MS : RETRY_MS;
    if (!mayAsk || (known && askedAt < known.askedAt + lifetimeMs)) return known?.recipe ?? {};
    try {
      const reply = await this.#pool.send(["GCACHE.RECIPE", ...this.#command(statement).slice(1)]);
      if (typeof reply !== "string") return null;
      const recipe = JSON.parse(reply);
      if ((this.#recipeChars += Math.max(reply.length, MIN_RECIPE_CHARS)) > MAX_RECIPE_CHARS) {
        [this.#recipes, this.#recipeChars] = [new Map(), reply.length];
      }
      this.#recipes.set(key, { recipe, askedAt });
      return recipe;
    } catch (error) {
      await this.#fail(this.#command(statement, "STATUS", "CACHED"), error);
      return null;
    }
  }

  /**
   * Rejects only with a WaiterError.
   * @param {Statement} statement
   * @param {string} after
   * @param {import("./waiting.cjs").Waiter | null} waiter
   * @param {string} epoch That of its sync, for a result that will be stored.
   * @returns {Promise<Reply>}
   */
  async query(statement, after, waiter = null, epoch = "") {
    const { mode, timeoutMs } = this.options;
    // Without WAIT, gcache also loads what does not pay, which `verify` needs.
    const mayWait = waiter && mode === "serve";
    const limitMs = mayWait ? Math.min(this.#session?.maxWaitMs ?? 0, waiter.statementTimeoutMs + timeoutMs) : 0;
    const option = limitMs ? ["WAIT", String(Math.ceil(limitMs))] : [];
    const wait = new Wait(waiter ?? SLEEPER, () => this.#findLoad(statement, option), timeoutMs, limitMs);
    const known = this.#columns.get(statement.textKey);
    const options = [...option, "COLUMNS", known?.id ?? "0", ...(epoch ? ["EPOCH", epoch] : [])];
    try {
      const reply = await this.#pool.send(this.#command(statement, "AFTER", after, "STATUS", ...options), wait);
      if (!Array.isArray(reply)) return decline("arguments", "unmatched");
      const { skip, loadMs } = adviceOf(reply[1]);
      if (!reply[0]) return decline(skip || "briefly", skip === "briefly" ? "unavailable" : "declined");
      const outcome = reply[1].includes("; hit") ? "hit" : reply[1].includes("; reload") ? "invalidated" : "miss";
      let table = JSON.parse(reply[0]);
      if (known && Array.isArray(table)) table = { columns: known.columns, rows: table };
      else this.#rememberColumns(statement, table.columns, reply[1]);
      const answer = { columns: table.columns, rows: table.rows, isHit: outcome === "hit" };
      // The age is rounded down.
      return { answer, skip, loadMs, ageMs: 1000 * (Number(reply[2]) + Number(answer.isHit)), outcome };
    } catch (error) {
      if (error instanceof WaiterError) throw error;
      return this.#fail(this.#command(statement, "STATUS", "CACHED"), error);
    }
  }

  /**
   * @param {Statement} statement
   * @param {string[]} options
   */
  #command({ text, values, zone }, ...options) {
    if (zone) options.push("ZONE", zone);
    const nulls = values.includes(null) && values.flatMap((it, index) => (it === null ? index + 1 : []));
    if (nulls) options.push("NULLS", nulls.join());
    return ["GCACHE.QUERY", this.options.group, text, ...options, "ARGS"].concat(values.map((it) => it ?? ""));
  }

  /**
   * @param {Statement} statement
   * @param {Answer["columns"]} columns
   * @param {string} status
   */
  #rememberColumns({ textKey }, columns, status) {
    const id = /; columns=(\d+)/.exec(status)?.[1];
    if (this.#columns.size >= MAX_KNOWN_COLUMNS) this.#columns.clear();
    if (id && columns) this.#columns.set(textKey, { id, columns });
  }

  /**
   * @param {Statement} statement
   * @param {string[]} waitOption
   */
  async #findLoad(statement, waitOption) {
    const reply = await this.#probe(this.#command(statement, "STATUS", "CACHED", ...waitOption));
    return Array.isArray(reply) && reply[1].includes("; collapsed") ? adviceOf(reply[1]).loadMs : null;
  }

  /**
   * Rejects unless gcache is working.
   * @param {string[]} command
   */
  #probe(command) {
    return this.#pool.send(command).catch((error) => {
      if (!skipFor(error)) throw error;
    });
  }

  /** @param {string[]} probe */
  #isWorking(probe) {
    return this.#probe(probe).then(
      () => true,
      () => false,
    );
  }

  /**
   * @param {string[]} probe It must need a node, because a frontend without working nodes answers GCACHE.SESSION.
   * @param {unknown} error
   */
  async #fail(probe, error) {
    counts.errors++;
    const skip = skipFor(error);
    if (skip) return decline(skip, skip === "arguments" ? "declined" : "unavailable");
    if (!(error instanceof ReplyError && (await this.#isWorking(probe)))) this.#openBreaker(probe, reasonOf(error));
    return decline("briefly", "unavailable");
  }

  /**
   * @param {string[]} probe
   * @param {string} reason
   */
  #openBreaker(probe, reason) {
    if (this.#failure) return;
    [this.#failure, this.#retryAt] = [probe, performance.now() + RETRY_MS];
    this.#warnings.clear();
    this.#warn(reason);
  }

  /** @param {string} reason */
  #warn(reason) {
    const refusal = TOKEN_ERROR.exec(reason);
    if (refusal) {
      const remedy = "put a valid one in the option url, as in redis://:TOKEN@HOST:9379";
      reason = `it ${refusal[1] ? "requires a" : "rejects the"} token for group ${this.options.group}; ${remedy}`;
    }
    if (this.#warnings.has(reason) || this.#warnings.size >= MAX_WARNINGS) return;
    this.#warnings.add(reason);
    console.warn(`gcache is unavailable, so reads use the database: ${reason}`);
  }

  /** @param {string[]} probe */
  async #recover(probe) {
    this.#retryAt = Infinity;
    try {
      await this.#probe(probe);
      this.#failure = null;
      console.warn("gcache is available again");
    } catch (error) {
      // Another process may have taken the port during the outage.
      if (error instanceof ProofError) this.#warn(error.message);
    }
    this.#retryAt = performance.now() + RETRY_MS;
  }
}

module.exports = { Gcache };
