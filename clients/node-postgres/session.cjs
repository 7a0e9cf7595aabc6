// Tracks a database connection, and decides whether and after which token gcache may answer for it.
const { Bypasses, causesOfCheck } = require("./bypasses.cjs");
const { Budget } = require("./costs.cjs");
const extensions = require("./extensions.cjs");
const { contents } = require("./results.cjs");
const { currentBudget, isInScope } = require("./scopes.cjs");
const { MAX_CUSTOM_NAMES, SELECT_TIMEOUTS, optionNames, timeouts, zoneOf } = require("./settings.cjs");
const { Effect } = require("./sql.cjs");
const { Stopwatch, mark } = require("./stopwatch.cjs");
const tokens = require("./tokens.cjs");

/** @import { Gcache, Reply, Statement } from "./client.cjs" */
/** @import { Cost } from "./costs.cjs" */
/** @import { Client, Message } from "./internals.cjs" */
/** @import { Expected } from "./settings.cjs" */
/** @import { Wire } from "./wire.cjs" */
/**
 * @typedef {object} Read
 * @property {import("./routes.cjs").Route} route
 * @property {number} key
 * @property {Budget} budget
 * @property {Cost} [cost] Set if the measured times decide between gcache and the database.
 * @property {boolean} [isDiverted]
 * @property {string} outcome For the report.
 */

// Reveals a write that the text did not, such as one by a function in a view.
const WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote";
// The hook joins the parts, because operators and casts are slow to parse. Each token has its own timeline, because a
// pooler can move the connection to a promoted server.
const TOKEN = `CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END AS wal_file,
  CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() END AS token`;
// Cheaper than TOKEN, but has no row on a replica.
const TOKEN_QUERY = `SELECT ${WROTE}, pg_walfile_name(pg_current_wal_insert_lsn()) AS wal_file,
  pg_current_wal_insert_lsn() AS token WHERE NOT pg_is_in_recovery()`;
const FACTS = `session_user AS user, current_schemas(false) AS schemas, pg_is_in_recovery() AS replica,
  pg_my_temp_schema() AS temporary_schema, current_setting('TimeZone') AS time_zone, pg_backend_pid() AS pid,
  pg_postmaster_start_time() AS started_at, current_database() AS database, current_user AS role`;
// Half of a check's cost on a new connection, and the same for all sessions with equal `identityKey`.
const IDENTITY = `(SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) AS database_oid,
  (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us,
  has_function_privilege('pg_catalog.pg_sleep(float8)', 'EXECUTE') AS may_sleep`;
/** @type {(row: Record<string, string>) => string} */
const identityKey = (row) => JSON.stringify([row.started_at, row.database, row.role]);
const LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock";
// After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
const RECHECK_MS = 1000;
// Hits use up at most this share of an idle timeout. A pooler's timeout for transactions is unknown.
const IDLE_SHARE = 0.01;
const MAX_IDLE_IN_TRANSACTION_MS = 1000;
// A read can wait for GCACHE.SESSION, for a token and for its result.
const MAX_WAITS = 3;
// For how long a connection outside any request bypasses gcache after a futile wait.
const CONNECTION_PAUSE_MS = 1000;
// It fails as the application's statement would have, which also undoes the setting.
const TIME_OUT = "SET LOCAL statement_timeout = 1; SELECT pg_catalog.pg_sleep(10)";

let lastDdlAt = -Infinity;
const [ownQueries, hits] = [new Stopwatch(), new Stopwatch()];

class Session {
  bypasses = new Bypasses();
  #client;
  #wire;
  #gcache;
  #transaction;
  #mayHoldLock;
  /** @type {Expected | null} */
  #checkedAgainst = null;
  #checkedAt = 0;
  #failedChecks = 0;
  #bypassUntil = 0;
  #isSuitable = false;
  #maySleep = false;
  #hasPooler = false;
  /** @type {{ticket: tokens.Ticket, row?: Record<string, string>} | null} For the running statement. */
  #attached = null;
  #budget = new Budget(CONNECTION_PAUSE_MS);
  #tokenSql = TOKEN;
  #customNames;
  #timeouts = timeouts(["0", "0", "0"]);

  /**
   * @param {Client} client
   * @param {Wire} wire
   * @param {Gcache} gcache
   */
  constructor(client, wire, gcache) {
    this.#client = client;
    this.#wire = wire;
    this.#gcache = gcache;
    // A client that was used before the hook was installed may have done anything.
    this.#mayHoldLock = Boolean(client.hasExecuted);
    this.#transaction = this.#mayHoldLock ? Effect.UNKNOWN : Effect.NONE;
    this.#customNames = new Set(optionNames(String(client.connectionParameters.options)));
  }

  /**
   * Adds custom settings to the check.
   * @param {string[]} names
   */
  watch(names) {
    for (const name of names) if (this.#customNames.size <= MAX_CUSTOM_NAMES) this.#customNames.add(name);
  }

  /**
   * Called after each of the application's statements that the database ran.
   * @param {number} effect
   */
  observe(effect) {
    const [{ status }, attached] = [this.#wire, this.#attached];
    this.#attached = null;
    if (effect !== Effect.READ) this.bypasses.afterCommand();
    this.#transaction = Math.max(this.#transaction, effect);
    this.#mayHoldLock ||= effect >= Effect.UNKNOWN;
    if (this.#transaction) tokens.invalidate(attached?.ticket);
    if (this.#transaction >= Effect.WRITE && (status !== "T" || effect >= Effect.UNKNOWN)) {
      this.#checkedAgainst = null;
      if (this.#transaction === Effect.DDL) {
        lastDdlAt = performance.now();
        extensions.forget();
      }
    }
    if (status === "I") this.#transaction = Effect.NONE;
    if (attached?.row?.wrote === "f") {
      this.#transaction = Effect.NONE;
      tokens.shareAttached(attached.ticket, tokenOf(attached.row));
    }
  }

  /**
   * Sends a token query behind an uncached read, if its token is likely to be used. Call it in the tick of the read.
   * @param {Read} read
   */
  attachToken({ route: { cost }, budget }) {
    const expected = this.#gcache.session();
    if (!(this.#mayShare && this.#isSuitable && expected && this.#isChecked(expected))) return;
    // Some poolers release the server after the first of two responses.
    if (this.#transaction >= Effect.WRITE || this.#hasPooler) return;
    const attached = (this.#attached = { ticket: tokens.ticket(), row: {} });
    budget.carrier = { cost, ticket: attached.ticket };
    if (!cost.wantsToken()) return;
    this.#gcache.usage.add("", "token", 0);
    this.#wire.append(TOKEN_QUERY, (messages) => {
      if (!contents(messages).error) attached.row = rowOf(messages);
      else this.#checkedAgainst = null;
    });
  }

  get budget() {
    return currentBudget() ?? this.#budget;
  }

  get #mayShare() {
    return this.#gcache.options.shareTokens && this.#tokenSql === TOKEN && isInScope();
  }

  /**
   * A check expires, because a new schema or a configuration reload can change the session.
   * @param {Expected} expected
   */
  #isChecked(expected) {
    return this.#checkedAgainst === expected && performance.now() <= this.#checkedAt + expected.maxStalenessMs;
  }

  /**
   * The outcome of a read that is not to try gcache, and else empty.
   * @param {Read} read
   * @param {number} timeoutMs The read's `query_timeout`.
   */
  bypassCause(read, timeoutMs) {
    const [{ route, key, budget }, now, isServing] = [read, performance.now(), this.#gcache.options.mode === "serve"];
    const skipped = isServing && route.skips(key, now);
    if (skipped) return skipped;
    if (this.#gcache.isDown() || now < budget.pausedUntil) return "unavailable";
    if (isServing && now < budget.laggingUntil && route.isFast(key)) return "unavailable";
    if (this.#transaction >= Effect.WRITE || !["I", "T"].includes(this.#wire.status)) return "transaction";
    if (now < this.#bypassUntil || this.bypasses.isInTenantSchema(now)) return "session";
    if (!this.#canWait(timeoutMs, "query_timeout")) return "session";
    const hasToken = !this.#transaction && tokens.shared();
    if (this.#mayShare && (hasToken || budget.affordsToken(route.cost))) return "";
    read.cost = route.cost;
    read.isDiverted = isServing && !route.slow.has(key) && !route.cost.prefersCache();
    return read.isDiverted ? route.cause || "direct" : "";
  }

  /**
   * Returns gcache's answer, if any, whether its token was older than the read, and the database's part of the wait.
   * It sets the read's outcome.
   * @param {Statement} statement
   * @param {Read} read
   */
  async read(statement, read) {
    const [gcache, startedAt, mayShare] = [this.#gcache, performance.now(), this.#mayShare];
    const expected = gcache.session();
    // The check precedes any wait for gcache, because it reads the timeouts.
    let token = await this.#after(statement, expected, mayShare);
    if (gcache.needsRefresh) {
      if (!this.#checkedAgainst) this.#timeouts = timeouts(Object.values(await this.#send(SELECT_TIMEOUTS)));
      if (await this.#keepAlive()) await gcache.refresh();
      if (gcache.session() !== expected) token = await this.#after(statement, gcache.session(), mayShare);
    }
    const { after, hasSharedToken = false, cause = "session" } = token;
    read.outcome = this.#transaction >= Effect.WRITE ? "transaction" : cause;
    if (!after && gcache.unmatched.has(statement.textKey)) {
      read.route.recordAdvice(read.key, "arguments", (read.outcome = "unmatched"));
    }
    if (!after || !(await this.#keepAlive())) return null;
    statement.zone = zoneOf(this.#wire.timeZone);
    if (statement.zone && !gcache.session()?.features.includes("zone")) {
      if (gcache.session()) this.bypasses.note("time-zone");
      else read.outcome = "unavailable";
      return null;
    }
    const sent = mark();
    const reply = await gcache.query(statement, after, this.#maySleep ? this.#waiter(read) : null);
    read.budget.recordCache(read.route.cost, Boolean(reply.answer), hasSharedToken);
    record(read, reply, after, startedAt, sent.at);
    const isLoad = reply.answer && !reply.answer.isHit;
    const databaseMs = isLoad ? read.route.stopwatch.msSince(sent, gcache.usage.typicalHitMs(after)) : 0;
    if (reply.answer?.isHit) gcache.usage.recordHit(after, hits.msSince(sent));
    read.outcome = reply.answer ? "unavailable" : reply.outcome;
    // The wait has already applied the timeout to a load that reports its time.
    const isLate = performance.now() - startedAt > this.#timeouts.statement;
    if (!reply.answer || (isLate && (reply.answer.isHit || reply.loadMs === null))) return null;
    await this.#keepAlive();
    read.outcome = reply.outcome;
    return { answer: reply.answer, hasSharedToken, databaseMs };
  }

  /**
   * It sleeps in the database, where a cancel request reaches the session and no idle timeout does.
   * @param {Read} read
   * @returns {import("./waiting.cjs").Waiter}
   */
  #waiter({ route, key }) {
    return {
      statementTimeoutMs: this.#timeouts.statement,
      pause: (ms) => this.#send(`SELECT pg_catalog.pg_sleep(${(ms / 1000).toFixed(4)})`, true),
      timeOut: route.isFast(key) ? null : () => this.#send(TIME_OUT, true),
    };
  }

  /**
   * @param {number} limitMs
   * @param {string} name
   */
  #canWait(limitMs, name) {
    if (limitMs >= MAX_WAITS * this.#gcache.options.timeoutMs) return true;
    this.bypasses.note("short-timeout", name, String(MAX_WAITS));
    return false;
  }

  /** How long reads may leave the session idle. Null if an idle timeout leaves no time to wait for gcache. */
  #idleLimit() {
    const inTransaction = this.#wire.status === "T";
    const timeout = inTransaction ? this.#timeouts.idleInTransaction : this.#timeouts.idle;
    const name = inTransaction ? "idle_in_transaction_session_timeout" : "idle_session_timeout";
    if (!this.#canWait(timeout, name)) return null;
    return Math.min(timeout * IDLE_SHARE, inTransaction ? MAX_IDLE_IN_TRANSACTION_MS : Infinity);
  }

  /** Keeps reads from looking like idleness to the server. Returns whether there is time to wait for gcache. */
  async #keepAlive() {
    const limit = this.#idleLimit();
    if (limit && performance.now() > this.#wire.activeAt + limit) await this.#send("");
    return Boolean(limit);
  }

  /**
   * Returns the argument of AFTER, or none to bypass gcache.
   * @param {Statement} statement
   * @param {Expected | null} expected
   * @param {boolean} mayShare
   * @returns {Promise<{after?: string | null, hasSharedToken?: boolean, cause?: string}>}
   */
  async #after(statement, expected, mayShare) {
    if (!expected || performance.now() < lastDdlAt + expected.maxStalenessMs) return { cause: "unavailable" };
    if (!expected.accepts(statement)) return { cause: "arguments" };
    if (!this.#isChecked(expected)) return { after: await this.#takeToken(this.#check(expected)) };
    if (!this.#isSuitable || !this.#idleLimit()) return {};
    if (!this.#transaction) {
      if (!mayShare) return { after: "now" };
      const shared = tokens.shared();
      const after = shared && (await shared);
      if (after) return { after, hasSharedToken: true };
    }
    // An unlisted statement is not worth a token, and gcache rejects it without a database query.
    const isUnlisted = this.#gcache.unmatched.has(statement.textKey);
    if (isUnlisted && (await this.#keepAlive()) && !(await this.#gcache.matches(statement))) return {};
    const text = this.#tokenSql === TOKEN ? TOKEN_QUERY : `SELECT ${WROTE}, ${this.#tokenSql}`;
    return { after: await this.#takeToken(this.#send(text)) };
  }

  /** @param {Promise<Record<string, string>>} query */
  async #takeToken(query) {
    tokens.share(query.then((row) => (this.#isSuitable ? tokenOf(row) : null)));
    const row = await query;
    if (this.#isSuitable && !row.wrote) this.bypasses.note("replica");
    if (!this.#isSuitable || !row.wrote) return null;
    this.#transaction = row.wrote === "t" ? Effect.WRITE : Effect.NONE;
    if (this.#transaction) return null;
    return this.#tokenSql === TOKEN ? tokenOf(row) : "now";
  }

  /**
   * Compares the session with gcache's, and takes a token in the same statement.
   * @param {Expected} expected
   */
  async #check(expected) {
    // Reading pg_locks briefly blocks the lock manager.
    const locks = this.#mayHoldLock ? LOCKS : "false AS advisory_lock";
    const columns = `${WROTE}, ${FACTS}, ${expected.column(this.#customNames)}, ${locks}`;
    const { since, identities } = expected.identities(performance.now());
    let row = identities.size ? await this.#selectWithToken(columns) : {};
    if (!identities.has(identityKey(row))) {
      // Behind a pooler, a second statement can reach another server, so it repeats all columns.
      row = await this.#selectWithToken(`${columns}, ${IDENTITY}`);
      if (row.user) identities.set(identityKey(row), row);
    }
    let causes = [["denied-check"]];
    if (row.user) {
      row = { ...identities.get(identityKey(row)), ...row };
      const { differences, limits } = expected.compare(this.#customNames, row.settings);
      causes = causesOfCheck(row, expected, this.#gcache.options.roles);
      if (!causes.length) causes = differences;
      [this.#timeouts, this.#maySleep, this.#wire.timeZone] = [limits, row.may_sleep === "t", row.time_zone];
      this.#hasPooler = row.pid !== String(this.#client.processID);
    }
    this.bypasses.recordCheck(causes, expected);
    [this.#isSuitable, this.#mayHoldLock] = [!causes.length, row.advisory_lock !== "f"];
    this.#failedChecks = causes.length ? this.#failedChecks + 1 : 0;
    this.#bypassUntil = this.#failedChecks > 1 ? performance.now() + RECHECK_MS : 0;
    [this.#checkedAgainst, this.#checkedAt] = [expected, since];
    if (this.#isSuitable) await extensions.lookUpIfDue((it) => this.#trySelect(it), expected.maxStalenessMs);
    return row;
  }

  /** @param {string} columns */
  async #selectWithToken(columns) {
    const row = await this.#trySelect(`${this.#tokenSql}, ${columns}`);
    if (row.user) return row;
    this.#tokenSql = "'now' AS token"; // Some services deny the WAL functions.
    return this.#trySelect(`${this.#tokenSql}, ${columns}`);
  }

  /** @param {string} columns */
  async #trySelect(columns) {
    const [select, inTransaction] = [`SELECT ${columns}`, this.#wire.status === "T"];
    try {
      return await this.#send(inTransaction ? `SAVEPOINT gcache; ${select}; RELEASE gcache` : select);
    } catch (error) {
      if (inTransaction) await this.#send("ROLLBACK TO gcache; RELEASE gcache");
      // A denied, missing or unsupported function.
      if (/^(42|0A)/.test(Object(error).code)) return {};
      throw error;
    }
  }

  /**
   * Returns the first row as text.
   * @param {string} text
   * @param {boolean} isPause It stands in for a read, and is not reported.
   * @returns {Promise<Record<string, string>>}
   */
  async #send(text, isPause = false) {
    const sent = mark();
    const messages = await this.#wire.exchange((connection) => connection.query(text));
    const { error } = contents(messages);
    if (!isPause) this.#gcache.usage.add("", "token", ownQueries.msSince(sent));
    if (error || this.#wire.isClosed) throw error ?? new Error("connection closed");
    return rowOf(messages);
  }
}

/** @param {Message[]} messages */
function rowOf(messages) {
  const { columns, rows } = contents(messages);
  return Object.fromEntries(columns.map(({ name }, index) => [name, rows[0]?.[index] ?? ""]));
}

/** @param {Record<string, string>} row */
function tokenOf({ wal_file, token }) {
  return wal_file && token ? `${wal_file.slice(0, 8)}:${token}` : null;
}

/**
 * @param {Read} read
 * @param {Reply} reply
 * @param {string} after
 * @param {number} startedAt
 * @param {number} sentAt
 */
function record({ route, key, budget, cost }, reply, after, startedAt, sentAt) {
  const [{ answer, skip, loadMs }, now] = [reply, performance.now()];
  route.recordAdvice(key, skip, answer ? "" : reply.outcome);
  if (answer) route.cost.recordAnswer(answer.isHit);
  if (cost) cost.recordCache(now - startedAt, reply);
  else if (answer?.isHit) budget.recordHit(after, sentAt, now);
  if (!answer) budget.recordDecline(skip, sentAt, now);
  else if (loadMs !== null || !answer.isHit) route.recordTime(key, loadMs ?? now - sentAt);
}

module.exports = { Session };
