// Tracks a database connection, and decides whether and after which token gcache may answer for it.
const { warnOnce } = require("./report.cjs");
const { Effect } = require("./sql.cjs");

/** @import { Expected, Gcache, Statement } from "./client.cjs" */
/** @import { Client } from "./internals.cjs" */
/** @import { Scope } from "./scopes.cjs" */

// Reveals a write that the text did not, such as one by a function in a view.
const WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote";
const TOKEN = `CASE WHEN NOT pg_is_in_recovery() THEN
  left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ':' || pg_current_wal_insert_lsn()::text END AS token`;
const FACTS = `session_user AS user, current_schemas(false)::text AS schemas, pg_is_in_recovery() AS replica,
  pg_my_temp_schema() AS temporary_schema,
  (SELECT oid FROM pg_database WHERE datname = current_database()) AS database_oid,
  (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us`;
const LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock";
const SETTINGS = {
  role: "none",
  default_transaction_isolation: "read committed",
  standard_conforming_strings: "on",
  client_encoding: "UTF8",
};
const SYNONYMS = new Map([["Etc/UTC", "UTC"]]);
// After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
const RECHECK_MS = 1000;

// Process-wide, because a request can write on another connection, or in a callback that has lost its scope.
let commits = 0;
let lastDdlAt = -Infinity;

class Session {
  #client;
  #send;
  #gcache;
  /** The transaction status: I (idle), T (open), E (failed), or empty while unknown. */
  #status = "";
  /** The greatest effect of the statements that pg has not finished, and their scopes. */
  #running = Effect.NONE;
  /** @type {Set<Scope>} */
  #scopes = new Set();
  #transaction;
  #mayHoldLock;
  #checkedAgainst = "";
  #checkedAt = 0;
  #failedChecks = 0;
  #isSuitable = false;
  #tokenSql = TOKEN;

  /**
   * @param {Client} client
   * @param {Client["query"]} send
   * @param {Gcache} gcache
   */
  constructor(client, send, gcache) {
    this.#client = client;
    this.#send = send;
    this.#gcache = gcache;
    // A client that connected before the hook was installed may have done anything.
    this.#mayHoldLock = client.readyForQuery !== undefined;
    this.#transaction = this.#mayHoldLock ? Effect.UNKNOWN : Effect.NONE;
    // Before pg's own listeners, which resume the application.
    client.connection.prependListener("readyForQuery", ({ status }) => this.#observe(status));
    client.connection.prependListener("errorMessage", () => this.#observe(""));
  }

  /** Whether pg would send a statement at once. */
  get isIdle() {
    const client = this.#client;
    return client.readyForQuery && client._queryable && !client._ending && !client.pipeline && !this.#hasQueue;
  }

  get #hasQueue() {
    const client = this.#client;
    return (client._queryQueue ?? client.queryQueue).length > 0 || Boolean(client._sentQueryQueue?.length);
  }

  /**
   * Runs one of the application's statements on the database.
   * @param {{args: unknown[], effect: number, scope?: Scope}} call
   */
  run({ args, effect, scope }) {
    this.#running = Math.max(this.#running, effect);
    if (effect && scope) this.#scopes.add(scope);
    return this.#send(...args);
  }

  /** @param {string} status */
  #observe(status) {
    this.#status = status;
    this.#transaction = Math.max(this.#transaction, this.#running);
    this.#mayHoldLock ||= this.#running >= Effect.UNKNOWN;
    if (this.#transaction >= Effect.WRITE && (status !== "T" || this.#running >= Effect.UNKNOWN)) {
      commits++;
      this.#checkedAgainst = "";
      if (this.#transaction === Effect.DDL) lastDdlAt = performance.now();
    }
    if (status === "I") this.#transaction = Effect.NONE;
    const isDone = status && !this.#hasQueue;
    if (isDone) this.#running = Effect.NONE;
    for (const scope of this.#scopes) {
      scope.uncachedStatements++;
      if (isDone || !scope.isOpen) this.#scopes.delete(scope);
    }
  }

  /**
   * Returns the argument of AFTER for a read on an idle client, or null to bypass gcache.
   * @param {Statement} statement
   * @param {Scope} [scope]
   */
  async after(statement, scope) {
    if (this.#transaction >= Effect.WRITE || !["I", "T"].includes(this.#status)) return null;
    const expected = await this.#gcache.session();
    const now = performance.now();
    if (!expected || now < lastDdlAt + expected.max_staleness_ms) return null;
    if (this.#failedChecks > 1 && now < this.#checkedAt + RECHECK_MS) return null;
    const version = commits + (scope?.uncachedStatements ?? 0);
    const token = scope?.isOpen ? scope.token : { version, value: "now" };
    let row;
    // A check expires, because a new schema or a configuration reload can change the session.
    if (this.#checkedAgainst !== JSON.stringify(expected) || now > this.#checkedAt + expected.max_staleness_ms) {
      row = await this.#check(expected);
    }
    if (!this.#isSuitable) return null;
    if (!row) {
      if (token.version === version && !this.#transaction) return token.value;
      // An unlisted statement is not worth a token, and gcache rejects it without a database query.
      if (this.#gcache.unmatched.has(statement.text) && !(await this.#gcache.query(statement, "now"))) return null;
      row = await this.#select([WROTE, this.#tokenSql]);
    }
    this.#transaction = row.wrote === "t" ? Effect.WRITE : Effect.NONE;
    if (scope) scope.token = { version, value: row.token };
    return this.#transaction ? null : row.token;
  }

  /**
   * Compares the session with gcache's, and takes a token in the same statement.
   * @param {Expected} expected
   */
  async #check(expected) {
    const settings = { ...SETTINGS, ...expected.settings };
    const names = Object.keys(settings).filter((name) => /^\w+$/.test(name));
    const columns = [WROTE, FACTS, ...names.map((name) => `current_setting('${name}') AS "${name}"`)];
    // Reading pg_locks briefly blocks the lock manager.
    columns.push(this.#mayHoldLock ? LOCKS : "false AS advisory_lock");
    let row = await this.#trySelect([this.#tokenSql, ...columns]);
    if (!row.user) {
      this.#tokenSql = "'now' AS token"; // Some services deny the WAL functions.
      row = await this.#trySelect([this.#tokenSql, ...columns]);
    }
    // The start time identifies the server, even among copies that share a system identifier.
    const { database_oid, server_started_us, schemas } = expected;
    const facts = { database_oid, server_started_us, schemas, replica: "f", temporary_schema: 0, advisory_lock: "f" };
    const different = Object.entries({ ...settings, ...facts })
      .filter(([name, value]) => normalize(row[name]) !== normalize(value))
      .map(([name]) => name);
    if (!this.#gcache.options.roles.includes(row.user)) different.push("roles");
    const causes = row.user ? different.join(", ") : "a denied check";
    if (causes) warnOnce(`a connection bypasses gcache because of: ${causes}`);
    [this.#isSuitable, this.#mayHoldLock] = [!causes, row.advisory_lock !== "f"];
    this.#failedChecks = causes ? this.#failedChecks + 1 : 0;
    [this.#checkedAgainst, this.#checkedAt] = [JSON.stringify(expected), performance.now()];
    return row;
  }

  /** @param {string[]} columns */
  async #trySelect(columns) {
    const inTransaction = this.#status === "T";
    try {
      return await this.#select(columns, inTransaction);
    } catch (error) {
      // Only a denied, missing or unsupported function is the hook's own failure.
      if (!/^(42|0A)/.test(Object(error).code)) throw error;
      await this.#send(inTransaction ? "ROLLBACK TO gcache; RELEASE gcache" : "");
      return {};
    }
  }

  /**
   * @param {string[]} columns
   * @returns {Promise<Record<string, string>>}
   */
  async #select(columns, inSavepoint = false) {
    const select = `SELECT ${columns.join(", ")}`;
    const text = inSavepoint ? `SAVEPOINT gcache; ${select}; RELEASE gcache` : select;
    const result = Object(await this.#send({ text, types: { getTypeParser: () => String } }));
    return (inSavepoint ? result[1] : result).rows[0];
  }
}

/** @param {unknown} value */
function normalize(value) {
  return SYNONYMS.get(String(value)) ?? String(value);
}

module.exports = { Session };
