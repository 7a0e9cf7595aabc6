// Records, verifies or serves one client's reads.
//
// It takes over a query only when pg submits it, so pg's own queue, events, timeouts and decoding apply to hits, and so
// does any instrumentation of `Client.query`.
const { stripComments } = require("./comments.cjs");
const { masked } = require("./literals.cjs");
const { remember } = require("./memo.cjs");
const { Read } = require("./reads.cjs");
const { counts, nameUncached, record, reportFailure } = require("./report.cjs");
const { contents, decode, serialize, toMessages } = require("./results.cjs");
const { routeOf } = require("./routes.cjs");
const { bind } = require("./scopes.cjs");
const { Session } = require("./session.cjs");
const { customNames } = require("./settings.cjs");
const { Effect, MAX_CHARS, classify } = require("./sql.cjs");
const { Stopwatch, mark } = require("./stopwatch.cjs");
const { TRANSIENT_ERROR, verify } = require("./verify.cjs");
const { WaiterError } = require("./waiting.cjs");
const { Wire } = require("./wire.cjs");

/** @import { Gcache, Statement } from "./client.cjs" */
/** @import { Client, ClientClass, Message, Query } from "./internals.cjs" */
/**
 * @typedef {object} Call What the hook has found out about one query.
 * @property {Query} query
 * @property {number} effect
 * @property {string} [readText] Set if it looks like a read of a table.
 * @property {Statement} [statement] Set if gcache might answer it.
 * @property {Read} [read]
 * @property {import("./stopwatch.cjs").Mark} [sent]
 * @property {string} sql For the report.
 * @property {string} outcome For the report, unless there is a `read`.
 * @property {Stopwatch | null} stopwatch Null for a cursor, which is open for as long as the application likes.
 */

// How much of a text over MAX_CHARS is reported.
const PREFIX_CHARS = 2048;
const writes = new Stopwatch();
const stopwatchOf = remember(() => new Stopwatch());

class Interceptor {
  #Client;
  #client;
  #gcache;
  #wire;
  #session;
  /** @type {Call[]} The calls that the database is running. Only a pipeline has several. */
  #running = [];

  /**
   * @param {ClientClass} Client
   * @param {Client} client
   * @param {Gcache} gcache
   */
  constructor(Client, client, gcache) {
    this.#Client = Client;
    this.#client = client;
    this.#gcache = gcache;
    this.#wire = new Wire(client.connection, (error) => this.#onEnd(error));
    if (!client.hasExecuted) this.#wire.status = "I";
    this.#session = new Session(client, this.#wire, gcache);
  }

  /**
   * Called in the application's context, once pg has queued a query.
   * @param {Query} query
   * @param {number} timeoutMs
   */
  adopt(query, timeoutMs) {
    const { submit, callback } = query;
    // pg would run both in the context that opened the connection.
    if (typeof callback === "function") query.callback = bind(callback);
    query.submit = bind(() => {
      query.submit = submit;
      /** @type {Call} */
      const call = { query, effect: Effect.UNKNOWN, sql: "", outcome: "write", stopwatch: writes };
      try {
        this.#inspect(call);
        if (call.statement && this.#mayRead(call)) {
          call.read = new Read(this.#gcache, this.#session, routeOf(call.statement.text).route, call.statement);
          if (call.read.shouldLookUp(timeoutMs)) return void this.#read(call, call.read);
        }
      } catch (error) {
        reportFailure(error);
      }
      return this.#run(call);
    });
  }

  /** @param {Call} call */
  #inspect(call) {
    const { name, values, binary, rows, types, submit, prepare } = call.query;
    const original = call.query.text || this.#client.connection.parsedStatements[name ?? ""];
    // A cursor or stream can send anything.
    const isPlain = submit === this.#Client.Query.prototype.submit && prepare === this.#Client.Query.prototype.prepare;
    if (!isPlain) call.stopwatch = null;
    if (typeof original !== "string") return;
    const text = stripComments(original);
    call.effect = Math.max(classify(text), isPlain ? Effect.NONE : Effect.UNKNOWN);
    if (call.effect >= Effect.WRITE) {
      this.#session.watch(customNames(original, values));
      this.#session.bypasses.beforeWrite(text);
    }
    if (call.effect > Effect.READ && /^[\s(]*select\b.*\bfrom\b/is.test(text)) {
      if (call.effect === Effect.UNKNOWN) call.readText = text;
      const isLong = text.length > MAX_CHARS;
      // A slice would keep the whole text in memory.
      call.sql = masked(isLong ? Buffer.from(text.slice(0, PREFIX_CHARS)).toString() : text);
      call.outcome = isLong ? "arguments" : "function";
      call.stopwatch &&= stopwatchOf(call.sql);
    }
    // A health check such as SELECT 1 must reach the database.
    if (call.effect !== Effect.READ || !/\bfrom\b/i.test(text)) return;
    const { route, textKey } = routeOf(text);
    [call.readText, call.sql, call.stopwatch] = [text, route.reportedSql(this.#gcache.options), route.stopwatch];
    call.outcome = "arguments";
    // An array of types declares the parameters' types.
    const texts = !binary && !rows && !Array.isArray(types) && serialize(this.#Client, values ?? []);
    if (!texts) return;
    const bytes = texts.reduce((sum, it) => sum + Buffer.byteLength(it ?? ""), 0);
    if (bytes > MAX_CHARS) return;
    [call.statement, call.outcome] = [{ text, textKey, values: texts, bytes, zone: "" }, "session"];
  }

  /** @param {Call} call */
  #mayRead(call) {
    const [{ mode }, { name, text }] = [this.#gcache.options, call.query];
    if (mode === "record") return false;
    // A later call may give only the name, so the database must have prepared the statement.
    const isPrepared = !name || !text || this.#client.connection.parsedStatements[name] === text;
    if (isPrepared && !this.#client.pipeline) return true;
    this.#session.bypasses.note(this.#client.pipeline ? "pipeline" : "unprepared");
    return false;
  }

  /**
   * @param {Call} call
   * @param {Read} read
   */
  async #read(call, read) {
    const [wire, { usage }, startedAt] = [this.#wire, this.#gcache, performance.now()];
    /** @type {Message[] | undefined} */
    let response;
    try {
      const answer = await read.lookUp();
      if (answer) {
        const isVerifying = !this.#gcache.isServing;
        const sent = isVerifying && mark();
        // The session does not see a verified read, which thus leaves the sync as a served one would.
        response = isVerifying ? await wire.exchange(() => this.#send(call)) : toMessages(answer, wire.status);
        read.store(answer);
        counts[answer.isHit ? "hits" : "misses"]++;
        if (read.stored) counts.storeHits++;
        const outcome = sent && answer.isHit ? "verified-hit" : read.outcome;
        usage.add(call.sql, outcome, sent ? read.route.stopwatch.msSince(sent) : read.databaseMs);
        if (isVerifying && wire.status) {
          const config = { rowMode: call.query._rowMode, types: call.query._result._types };
          await verify(read, answer, response, (it) => decode(this.#Client, config, it));
        }
      }
    } catch (error) {
      read.outcome = "unavailable";
      if (error instanceof WaiterError) usage.add(call.sql, "miss", performance.now() - startedAt);
      // The wait or the transaction has failed, and the read would only report a consequence of that.
      const failure = error instanceof WaiterError ? error.cause : wire.status === "E" && error;
      if (failure) response ??= [/** @type {Message} */ (failure), { name: "readyForQuery", status: wire.status }];
      else if (wire.status) reportFailure(error);
    }
    // Outside the promise, so that a listener's exception is uncaught as usual.
    process.nextTick(() => {
      // Without a status, the connection has failed, and pg reports that to the query.
      if (!wire.status) return;
      if (response) wire.deliver(response);
      else this.#run(call);
    });
  }

  /**
   * Runs a call on the database. Returns pg's error for an invalid query.
   * @param {Call} call
   */
  #run(call) {
    if (call.readText || call.effect === Effect.READ) counts.uncached++;
    // An admitted read commits nothing, so it does not end the sync.
    if (call.read?.isAdmitted) call.effect = Effect.NONE;
    if (call.effect) this.#session.budget.recordDatabase(Boolean(call.read?.isDiverted), call.effect >= Effect.WRITE);
    this.#wire.copied = call.read?.stamp && this.#session.mayFill ? [] : null;
    call.sent = mark();
    const error = this.#send(call);
    if (!this.#client.pipeline) this.#running.length = 0;
    if (!error) this.#running.push(call);
    return error;
  }

  /** @param {Call} call */
  #send({ query, statement }) {
    if (!statement) return query.submit(this.#client.connection);
    // The application may have changed its values since pg submitted the query.
    const { values } = query;
    query.values = statement.values;
    try {
      return query.submit(this.#client.connection);
    } finally {
      query.values = values;
    }
  }

  /** @param {unknown} error */
  #onEnd(error) {
    const call = this.#wire.status ? this.#running.shift() : this.#running[0];
    const { copied } = this.#wire;
    this.#wire.copied = null;
    this.#session.observe(call?.effect ?? (this.#client.hasExecuted ? Effect.UNKNOWN : Effect.NONE));
    if (!call?.sent) return;
    if (!this.#wire.status) {
      // A malformed statement would corrupt the recording, and can have values outside its literals.
      if (!TRANSIENT_ERROR.test(Object(error).code)) call.sql = "";
      call.readText = undefined;
      return;
    }
    const outcome = copied && call.read?.outcome === "declined" ? "miss" : (call.read ?? call).outcome;
    this.#gcache.usage.add(call.sql, outcome, call.stopwatch?.msSince(call.sent) ?? 0);
    if (outcome === "session") this.#gcache.usage.addBypass(this.#session.bypasses.causes);
    if (!call.readText) return;
    const ms = performance.now() - call.sent.at;
    call.read?.route.recordTime(call.read.key, ms);
    if (call.read?.isTimed) call.read.route.cost.recordDatabase(ms);
    const { options } = this.#gcache;
    try {
      if (copied) call.read?.store(contents(copied));
      if (call.statement && options.mode === "record") record(call.readText, options);
      else if (options.mode !== "serve") nameUncached(call.readText, call.effect === Effect.UNKNOWN);
    } catch (error) {
      reportFailure(error);
    }
  }
}

module.exports = { Interceptor };
