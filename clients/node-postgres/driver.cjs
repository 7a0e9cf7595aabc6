// Finds every copy of pg in the process, checks that the hook works with it, and hooks its clients.
const { Module } = require("./builtins.cjs");
const freshness = require("./freshness.cjs");
const { Interceptor } = require("./interceptor.cjs");
const { reportFailure, warnOnce } = require("./report.cjs");
const { decode, queueOf, serialize, toMessages } = require("./results.cjs");
const { bind } = require("./scopes.cjs");

/** @import { Gcache } from "./client.cjs" */
/** @import { Client, ClientClass, LoadedModule, Pg, PoolClass } from "./internals.cjs" */

/** @type {WeakSet<object>} */
const hooked = new WeakSet();

/**
 * @param {Pg} pg
 * @param {Gcache} gcache
 */
function hookModule(pg, gcache) {
  hookClient(pg.Client, gcache, true);
  hookPool(pg.Pool);
}

/**
 * Libraries that pin pg get their own copy, which may load before or after the hook.
 * @param {Gcache} gcache
 */
function hookAllCopies(gcache) {
  /** @param {LoadedModule} module */
  const inspect = ({ filename, exports }) => {
    if (/[\\/]pg-pool[\\/]index\.js$/.test(filename)) hookPool(exports);
    const isClient = /[\\/]lib[\\/](native[\\/])?client\.js$/.test(filename) && typeof exports === "function";
    if (isClient && "Query" in exports && "setTypeParser" in exports.prototype) hookClient(exports, gcache);
  };
  for (const module of Object.values(Module._cache ?? {})) if (module) inspect(module);
  const { load } = Module.prototype;
  Module.prototype.load = function (/** @type {unknown[]} */ ...args) {
    const result = load.apply(this, args);
    inspect(this);
    return result;
  };
}

/**
 * Marks the prototype that defines a method, which subclasses share. Returns it unless it was marked before.
 * @template {object} T
 * @param {T | undefined} prototype
 * @param {string} method
 */
function claim(prototype, method) {
  while (prototype && method in Object(Object.getPrototypeOf(prototype))) prototype = Object.getPrototypeOf(prototype);
  if (!prototype || !(method in prototype) || hooked.has(prototype)) return null;
  hooked.add(prototype);
  return prototype;
}

/**
 * A pool runs a waiter's callback in the scope of whichever request released the client.
 * @param {PoolClass} Pool
 */
function hookPool(Pool) {
  const prototype = claim(Pool?.prototype, "connect");
  if (!prototype) return;
  const { connect } = prototype;
  prototype.connect = function (callback) {
    return connect.call(this, typeof callback === "function" ? bind(callback) : callback);
  };
}

/**
 * @param {ClientClass} Client
 * @param {Gcache} gcache
 */
function hookClient(Client, gcache, isRequested = false) {
  const prototype = claim(Client.prototype, "query");
  if (!prototype) return;
  const { query, emit } = prototype;
  /** @type {(client: Client, args: unknown[]) => boolean} Whether an interceptor observes the client. */
  let intercept;
  try {
    selfCheck(Client);
    intercept = interceptQueue(Client, prototype, gcache);
  } catch (error) {
    const advice = "it is tested with pg 8.11 to 8.23, and does not support pg-native";
    const warn = () =>
      warnOnce(`gcache is bypassed for a driver that failed the hook's self-check; ${advice}: ${error}`);
    // Some libraries load pg-native without using it.
    if (isRequested) warn();
    intercept = () => (warn(), false);
  }
  prototype.query = function (...args) {
    // Another copy's reads must still see this client's commits.
    if (!intercept(this, args) && !this._ending && this._queryable !== false) freshness.setUnobserved(this, true);
    return query.apply(this, args);
  };
  prototype.emit = function (event, ...args) {
    if (event === "notification") freshness.invalidate();
    else if (event === "drain" || event === "end" || event === "error") freshness.setUnobserved(this, false);
    return emit.call(this, event, ...args);
  };
}

/**
 * Returns a function to call before each `Client.query`, after which the interceptor gets what that has queued.
 * @param {ClientClass} Client
 * @param {Client} prototype
 * @param {Gcache} gcache
 */
function interceptQueue(Client, prototype, gcache) {
  /** @type {WeakMap<Client, {interceptor: Interceptor, timeoutMs: number, queued: number}>} */
  const states = new WeakMap();
  const pulse = prototype._pulseQueryQueue;
  prototype._pulseQueryQueue = function (...args) {
    const state = states.get(this);
    if (state) {
      const query = queueOf(this)[state.queued];
      state.queued = -1;
      try {
        if (query) state.interceptor.adopt(query, state.timeoutMs);
      } catch (error) {
        reportFailure(error);
      }
    }
    return pulse.apply(this, args);
  };
  return (/** @type {Client} */ client, /** @type {unknown[]} */ [config]) => {
    try {
      const interceptor = states.get(client)?.interceptor ?? new Interceptor(Client, client, gcache);
      const timeoutMs = Number(Object(config).query_timeout || client.connectionParameters.query_timeout) || Infinity;
      states.set(client, { interceptor, timeoutMs, queued: queueOf(client).length });
      return true;
    } catch (error) {
      reportFailure(error);
      return false;
    }
  };
}

/**
 * Serves a result without a server, because the hook uses internals that can change in any release.
 * @param {ClientClass} Client
 */
function selfCheck(Client) {
  const columns = ["a", "b"].map((name) => ({ name, type: 23 }));
  const messages = toMessages({ columns, rows: [["1", null]] }, "I");
  const types = { getTypeParser: (/** @type {number} */ oid) => (/** @type {string} */ text) => `${oid}:${text}` };
  const results = [undefined, "array"].map((rowMode) => decode(Client, { rowMode, types }, messages));
  const expected = [{ a: "23:1", b: null }, ["23:1", null]].map((row) => ({
    command: "SELECT",
    rowCount: 1,
    rows: [row],
  }));
  const actual = JSON.stringify([results, serialize(Client, [7, ["é"]])]);
  if (actual !== JSON.stringify([expected, ["7", '{"é"}']])) throw new Error(`unexpected result: ${actual}`);
}

module.exports = { hookAllCopies, hookModule };
