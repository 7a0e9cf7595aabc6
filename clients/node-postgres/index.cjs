// Serves a node-postgres application's SELECT statements from a gcache statement group.
const { AsyncResource } = require("node:async_hooks");
const { Gcache } = require("./client.cjs");
const { Interceptor } = require("./interceptor.cjs");
const { logSummaries, stats } = require("./report.cjs");
const { middleware, scope } = require("./scopes.cjs");

let isInstalled = false;

/**
 * @param {import("./internals.cjs").Pg} pg
 * @param {import("./types.cjs").Options} options
 */
function install(pg, options) {
  const { mode, group = "", roles = [], file = "", recordLiterals = false, ...rest } = options;
  const { url = "redis://127.0.0.1:9379", timeoutMs = 500, ...unknown } = rest;
  check(!isInstalled, "the hook is already installed");
  check(Object.keys(unknown).length === 0, `unknown option ${Object.keys(unknown)}`);
  check(["record", "verify", "serve"].includes(mode), 'mode must be "record", "verify" or "serve"');
  if (mode === "record") check(file, "recording needs a file");
  else check(group && Array.isArray(roles) && roles.length, "a group and an array of roles are required");
  check(/^rediss?:/.test(url) && URL.canParse(url), "url must be a redis:// or rediss:// URL");
  check(timeoutMs > 0, "timeoutMs must be positive");
  const gcache = new Gcache({ mode, group, roles, file, recordLiterals, url, timeoutMs });
  isInstalled = true;
  if (mode === "verify") logSummaries();

  /** @type {WeakMap<object, Interceptor>} */
  const interceptors = new WeakMap();
  const { connect, query } = pg.Client.prototype;
  /** @param {import("./internals.cjs").Client} client */
  const intercept = (client) => {
    const interceptor = interceptors.get(client) ?? new Interceptor(pg, client, query.bind(client), gcache);
    interceptors.set(client, interceptor);
    return interceptor;
  };
  pg.Client.prototype.query = function (/** @type {unknown[]} */ ...args) {
    return intercept(this).query(args);
  };
  pg.Client.prototype.connect = function (/** @type {unknown[]} */ ...args) {
    intercept(this);
    return connect.apply(this, args);
  };
  // A pool runs a waiter's callback in the scope of whichever request released the client.
  const checkOut = pg.Pool.prototype.connect;
  pg.Pool.prototype.connect = function (/** @type {import("./internals.cjs").Callback=} */ callback) {
    return checkOut.call(this, callback && AsyncResource.bind(callback));
  };
}

/**
 * @param {unknown} condition
 * @param {string} message
 */
function check(condition, message) {
  if (!condition) throw new TypeError(`gcache: ${message}`);
}

module.exports = { install, middleware, scope, stats };
