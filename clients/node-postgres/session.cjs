// Tracks a database connection, and decides whether a cached result may stand in for its own.
const { Bypasses, causesOfCheck } = require("./bypasses.cjs");
const { Budget } = require("./costs.cjs");
const extensions = require("./extensions.cjs");
const freshness = require("./freshness.cjs");
const { contents } = require("./results.cjs");
const { currentBudget } = require("./scopes.cjs");
const { MAX_CUSTOM_NAMES, SELECT_TIMEOUTS, optionNames, timeouts, zoneOf } = require("./settings.cjs");
const { Effect } = require("./sql.cjs");
const { Stopwatch, mark } = require("./stopwatch.cjs");

/** @import { Gcache, Statement } from "./client.cjs" */
/** @import { Client, Message } from "./internals.cjs" */
/** @import { Expected } from "./settings.cjs" */
/** @import { Wire } from "./wire.cjs" */

// Reveals a write that the text did not, such as one by a function in a view.
const WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote";
const FACTS = `session_user AS user, current_schemas(false) AS schemas, pg_is_in_recovery() AS replica,
  pg_my_temp_schema() AS temporary_schema, current_setting('TimeZone') AS time_zone, pg_backend_pid() AS pid,
  current_setting('search_path') AS path, inet_client_port() AS port,
  pg_postmaster_start_time() AS started_at, current_database() AS database, current_user AS role`;
// Half of a check's cost on a new connection, and the same for all sessions with equal `identityKey`.
const IDENTITY = `(SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) AS database_oid,
  (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us,
  has_function_privilege('pg_catalog.pg_sleep(float8)', 'EXECUTE') AS may_sleep,
  to_regproc('aurora_version') IS NOT NULL OR NOT ARRAY(SELECT pid FROM pg_stat_get_wal_senders()) <@ ARRAY(
    SELECT active_pid FROM pg_get_replication_slots() WHERE starts_with(slot_name, 'gcache_')) AS has_replica`;
/** @type {(row: Record<string, string>) => string} */
const identityKey = (row) => JSON.stringify([row.started_at, row.database, row.role]);
const LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock";
// After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
const RECHECK_MS = 1000;
// Hits use up at most this share of an idle timeout. A pooler's timeout for transactions is unknown.
const IDLE_SHARE = 0.01;
const MAX_IDLE_IN_TRANSACTION_MS = 1000;
// Between two keep-alives, a read can wait for another read's sync, for its own, and for a recipe.
const MAX_WAITS = 3;
// For how long a connection outside any request bypasses gcache after a futile wait.
const CONNECTION_PAUSE_MS = 1000;
// It fails as the application's statement would have, which also undoes the setting.
const TIME_OUT = "SET LOCAL statement_timeout = 1; SELECT pg_catalog.pg_sleep(10)";

let lastDdlAt = -Infinity;
const ownQueries = new Stopwatch();

class Session {
  bypasses = new Bypasses();
  timeouts = timeouts(["0", "0", "0"]);
  /** Whether its own results may be stored. */
  mayFill = true;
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
  #budget = new Budget(CONNECTION_PAUSE_MS);
  #customNames;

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
    const { status } = this.#wire;
    if (effect !== Effect.READ) this.bypasses.afterCommand();
    this.#transaction = Math.max(this.#transaction, effect);
    this.#mayHoldLock ||= effect >= Effect.UNKNOWN;
    if (this.#transaction) freshness.invalidate();
    if (this.#transaction >= Effect.WRITE && (status !== "T" || effect >= Effect.UNKNOWN)) {
      this.#checkedAgainst = null;
      if (this.#transaction === Effect.DDL) {
        lastDdlAt = performance.now();
        extensions.forget();
      }
    }
    if (status === "I") this.#transaction = Effect.NONE;
  }

  get budget() {
    return currentBudget() ?? this.#budget;
  }

  /** Empty for UTC. It is known once the session has been checked. */
  get zone() {
    return zoneOf(this.#wire.timeZone);
  }

  /**
   * A check expires, because a new schema or a configuration reload can change the session.
   * @param {Expected} expected
   */
  #isChecked(expected) {
    return this.#checkedAgainst === expected && performance.now() <= this.#checkedAt + expected.maxStalenessMs;
  }

  /**
   * The outcome of a read that must go to the database, and else empty. It sends no query.
   * @param {number} now
   * @param {number} timeoutMs The read's `query_timeout`.
   */
  bypassCause(now, timeoutMs) {
    if (this.#transaction >= Effect.WRITE || !["I", "T"].includes(this.#wire.status)) return "transaction";
    if (now < this.#bypassUntil || this.bypasses.isInTenantSchema(now)) return "session";
    return this.#canWait(timeoutMs, "query_timeout") ? "" : "session";
  }

  /** Whether `prepare` would send nothing, and return no outcome. */
  isPrepared() {
    const [expected, now] = [this.#gcache.session(), performance.now()];
    if (!expected || now < lastDdlAt + expected.maxStalenessMs || this.#gcache.needsRefresh) return false;
    const isSuitable = this.#isChecked(expected) && this.#isSuitable && !this.#transaction;
    return isSuitable && now <= this.#wire.activeAt + (this.#idleLimit() ?? -Infinity);
  }

  /** Like `bypassCause`, with the queries that must precede a cached read. */
  async prepare() {
    const [gcache, expected] = [this.#gcache, this.#gcache.session()];
    // The check precedes any wait for gcache, because it reads the timeouts.
    let cause = await this.#confirm(expected);
    if (gcache.needsRefresh) {
      if (!this.#checkedAgainst) this.timeouts = timeouts(Object.values(await this.#send(SELECT_TIMEOUTS)));
      if (await this.keepAlive()) await gcache.refresh();
      if (gcache.session() !== expected) cause = await this.#confirm(gcache.session());
    }
    return cause || ((await this.keepAlive()) ? "" : "session");
  }

  /**
   * Asks gcache. Meanwhile it sleeps in the database, where a cancel request reaches the session and no idle timeout
   * does. Rejects with a WaiterError as the running statement would fail.
   * @param {Statement} statement
   * @param {string} after
   * @param {string} epoch
   * @param {boolean} isFast
   */
  async query(statement, after, epoch, isFast) {
    await this.keepAlive();
    const waiter = {
      statementTimeoutMs: this.timeouts.statement,
      pause: (/** @type {number} */ ms) => this.#send(`SELECT pg_catalog.pg_sleep(${(ms / 1000).toFixed(4)})`, true),
      timeOut: isFast ? null : () => this.#send(TIME_OUT, true),
    };
    return this.#gcache.query(statement, after, this.#maySleep ? waiter : null, epoch);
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
    const timeout = inTransaction ? this.timeouts.idleInTransaction : this.timeouts.idle;
    const name = inTransaction ? "idle_in_transaction_session_timeout" : "idle_session_timeout";
    if (!this.#canWait(timeout, name)) return null;
    return Math.min(timeout * IDLE_SHARE, inTransaction ? MAX_IDLE_IN_TRANSACTION_MS : Infinity);
  }

  /** Keeps reads from looking like idleness to the server. Returns whether there is time to wait for gcache. */
  async keepAlive() {
    const limit = this.#idleLimit();
    if (limit && performance.now() > this.#wire.activeAt + limit) await this.#send("");
    return Boolean(limit);
  }

  /**
   * Checks the session, and whether an earlier read of its transaction has written, if either is in doubt.
   * @param {Expected | null} expected
   */
  async #confirm(expected) {
    if (!expected || performance.now() < lastDdlAt + expected.maxStalenessMs) return "unavailable";
    const isChecked = this.#isChecked(expected);
    if (isChecked && !(this.#isSuitable && this.#idleLimit())) return "session";
    if (isChecked && !this.#transaction) return "";
    const row = await (isChecked ? this.#send(`SELECT ${WROTE}`) : this.#check(expected));
    if (!this.#isSuitable) return "session";
    this.#transaction = row.wrote === "t" ? Effect.WRITE : Effect.NONE;
    return this.#transaction ? "transaction" : "";
  }

  /**
   * Compares the session with gcache's.
   * @param {Expected} expected
   */
  async #check(expected) {
    // Reading pg_locks briefly blocks the lock manager.
    const locks = this.#mayHoldLock ? LOCKS : "false AS advisory_lock";
    const columns = `${WROTE}, ${FACTS}, ${expected.column(this.#customNames)}, ${locks}`;
    const { since, identities } = expected.identities(performance.now());
    let row = identities.size ? await this.#trySelect(columns) : {};
    if (!identities.has(identityKey(row))) {
      // Behind a pooler, a second statement can reach another server, so it repeats all columns.
      row = await this.#trySelect(`${columns}, ${IDENTITY}`);
      if (row.user) identities.set(identityKey(row), row);
    }
    let causes = [["denied-check"]];
    if (row.user) {
      row = { ...identities.get(identityKey(row)), ...row };
      const { differences, limits } = expected.compare(this.#customNames, row.settings);
      causes = causesOfCheck(row, expected, this.#gcache.options.roles);
      if (!causes.length) causes = differences;
      [this.timeouts, this.#maySleep, this.#wire.timeZone] = [limits, row.may_sleep === "t", row.time_zone];
      // Another process can create a missing schema.
      const named = row.path.split(",").filter((it) => !it.includes("$user"));
      this.mayFill = this.#hasOneBackend(row) && named.length <= row.schemas.split(",").length;
    }
    this.bypasses.recordCheck(causes, expected);
    if (causes.length && this.#isSuitable && this.#checkedAgainst) this.#gcache.store.distrustedAt = performance.now();
    [this.#isSuitable, this.#mayHoldLock] = [!causes.length, row.advisory_lock !== "f"];
    this.#failedChecks = causes.length ? this.#failedChecks + 1 : 0;
    this.#bypassUntil = this.#failedChecks > 1 ? performance.now() + RECHECK_MS : 0;
    [this.#checkedAgainst, this.#checkedAt] = [expected, since];
    if (this.#isSuitable) await extensions.lookUpIfDue((it) => this.#trySelect(it), expected.maxStalenessMs);
    return row;
  }

  /**
   * A pooler can send a read to a replica. Pgpool-II keeps the process ID, but not the client's port.
   * @param {Record<string, string>} row
   */
  #hasOneBackend(row) {
    const { processID, connection } = this.#client;
    const isDirect = row.port === String(connection.stream.localPort);
    return row.pid === String(processID) && (isDirect || row.has_replica === "f");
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

module.exports = { Session };
