// Records, verifies or serves one client's reads, and keeps its statements in order.
const { AsyncResource } = require("node:async_hooks");
const { counts, nameUncached, record } = require("./report.cjs");
const { buildResult, serialize, verify, reportDifference } = require("./results.cjs");
const { current } = require("./scopes.cjs");
const { Session } = require("./session.cjs");
const { Effect, classify } = require("./sql.cjs");

/** @import { Answer, Gcache, Statement } from "./client.cjs" */
/** @import { Callback, Client, Config, Pg, Result, Row } from "./internals.cjs" */
/**
 * @typedef {{config: Config & Statement, done: Callback}} Read A statement that gcache might answer.
 * @typedef {{args: unknown[], effect: number, scope?: import("./scopes.cjs").Scope, read?: Read}} Call
 */

class Interceptor {
  #pg;
  #client;
  #gcache;
  #session;
  #isReading = false;
  /** @type {Call[]} Statements that wait for the read in progress. */
  #queue = [];

  /**
   * @param {Pg} pg
   * @param {Client} client
   * @param {Client["query"]} send
   * @param {Gcache} gcache
   */
  constructor(pg, client, send, gcache) {
    this.#pg = pg;
    this.#client = client;
    this.#gcache = gcache;
    this.#session = new Session(client, send, gcache);
  }

  /** @param {unknown[]} args The arguments of `Client.query`. */
  query(args) {
    const given = /** @type {Config} */ (typeof args[0] === "string" ? { text: args[0] } : args[0]);
    const callback = args[2] || (typeof args[1] === "function" ? args[1] : given?.callback);
    // pg throws for these.
    if (!given || (callback && typeof callback !== "function")) return this.#session.run({ args, effect: Effect.NONE });
    const text = given.text || this.#client.connection.parsedStatements[given.name ?? ""];
    const effect = typeof text === "string" ? classify(text) : Effect.UNKNOWN;
    if (typeof given.submit === "function") {
      // A cursor or stream can send anything.
      this.#enqueue({ args, effect: Math.max(effect, Effect.UNKNOWN), scope: current() });
      return given;
    }
    // Template libraries define these as getters, which spreading omits.
    const values = (typeof args[1] !== "function" && args[1]) || given.values;
    const config = { ...given, text: given.text, name: given.name, values, callback: undefined };
    // pg would run the callback in the scope that opened the connection.
    if (callback) return this.#submit(config, effect, AsyncResource.bind(/** @type {Callback} */ (callback)));
    return new this.#client._Promise((resolve, reject) => {
      this.#submit(config, effect, (error, result) => (error ? reject(error) : resolve(result)));
    }).catch((error) => {
      if (error instanceof Error) Error.captureStackTrace(error); // Points at the caller, as without the hook.
      throw error;
    });
  }

  /**
   * @param {Config} config
   * @param {number} effect
   * @param {Callback} done
   */
  #submit(config, effect, done) {
    const { text = "", binary, rows, types } = config;
    // A health check such as SELECT 1 must reach the database. An array of types declares the parameters' types.
    const isPlain = effect === Effect.READ && /\bfrom\b/i.test(text) && !rows && !Array.isArray(types);
    const values = isPlain && !binary && !this.#client.binary && serialize(this.#pg, config.values ?? []);
    const { options } = this.#gcache;
    const mayWrite = effect === Effect.UNKNOWN && /^[\s(]*select\b.*\bfrom\b/is.test(text);
    if (mayWrite) counts.uncached++;
    /** @type {Callback} */
    const finish = (error, result) => {
      // A malformed statement would corrupt the recording.
      if (!error && values && options.mode === "record") record(text, options);
      else if (!error && (isPlain || mayWrite) && options.mode !== "serve") nameUncached(text, mayWrite);
      done(error, result);
    };
    const read = values && options.mode !== "record" ? { config: { ...config, text, values }, done } : undefined;
    this.#enqueue({ args: [read?.config ?? config, finish], effect, scope: current(), read });
  }

  /** @param {Call} call */
  #enqueue(call) {
    this.#queue.push(call);
    this.#dispatch();
  }

  #dispatch() {
    for (let call; !this.#isReading && (call = this.#queue.shift()); ) {
      if (call.read && this.#canServe(call.read.config)) {
        this.#read(call, call.read);
      } else {
        if (call.effect === Effect.READ) counts.uncached++;
        this.#session.run(call);
      }
    }
  }

  /** @param {Config} config */
  #canServe({ name, text }) {
    // A later call may give only the name, so the database must have prepared the statement.
    if (name && this.#client.connection.parsedStatements[name] !== text) return false;
    // A hit emits no "drain", and a token query emits it too early.
    return this.#session.isIdle && this.#client.listenerCount("drain") === 0;
  }

  /**
   * @param {Call} call
   * @param {Read} read
   */
  async #read(call, { config, done }) {
    this.#isReading = true;
    try {
      const after = await this.#session.after(config, call.scope);
      const answer = after ? await this.#gcache.query(config, after) : null;
      counts[!answer ? "uncached" : answer.isHit ? "hits" : "misses"]++;
      if (!answer) {
        this.#session.run(call);
      } else if (this.#gcache.options.mode === "verify") {
        process.nextTick(done, null, await this.#verify(call, config, answer));
      } else {
        const types = config.types ?? this.#client._types;
        process.nextTick(done, null, buildResult(this.#pg, { ...config, types }, answer));
      }
    } catch (error) {
      process.nextTick(done, error);
    }
    this.#isReading = false;
    this.#dispatch();
  }

  /**
   * Compares the text of the rows, because type parsers can hide or invent differences.
   * @param {Call} call
   * @param {Statement} statement
   * @param {Answer} answer
   */
  async #verify(call, statement, answer) {
    /** @type {Row[]} */
    const rows = [];
    const onRow = (/** @type {{fields: Row}} */ message) => rows.push(message.fields);
    this.#client.connection.on("dataRow", onRow);
    try {
      const result = /** @type {Result} */ (await this.#session.run({ ...call, args: [statement] }));
      const columns = result.fields.map(({ name, dataTypeID }) => ({ name, type: dataTypeID }));
      await verify(this.#gcache, statement, answer, { columns, rows });
      return result;
    } catch (error) {
      if (Object(error).severity) reportDifference("mismatches", statement);
      throw error;
    } finally {
      this.#client.connection.off("dataRow", onRow);
    }
  }
}

module.exports = { Interceptor };
