// Serves a node-postgres application's SELECT statements from a gcache statement group.
const { Gcache } = require("./client.cjs");
const { hookAllCopies, hookModule } = require("./driver.cjs");
const report = require("./report.cjs");
const scopes = require("./scopes.cjs");

/** @import { Pg } from "./internals.cjs" */
/** @import { Options } from "./types.cjs" */

/** @type {Gcache | undefined} */
let gcache;
let isInstalled = false;

const own = { start, middleware: scopes.middleware, scope: scopes.scope, stats: report.stats };
/** @type {typeof own} A bundler or reloader can load the hook twice, and both must know of the same commits. */
const first = (Object(globalThis)[Symbol.for("gcache-pg")] ??= own);
const { middleware, scope, stats } = first;

/**
 * @param {Pg} pg
 * @param {Options} options
 */
function install(pg, options) {
  const { mode, group = "", roles = [], file = "", recordLiterals = false, ...rest } = options;
  const { url = "redis://127.0.0.1:9379", timeoutMs = 500, shareTokens = null, ...others } = rest;
  const { storeBytes = 32 << 20, ...unknown } = others;
  check(!isInstalled, "the hook is already installed");
  check(typeof pg?.Client === "function", "the first argument must be the pg module");
  check(Object.keys(unknown).length === 0, `unknown option ${Object.keys(unknown)}`);
  check(["record", "verify", "serve"].includes(mode), 'mode must be "record", "verify" or "serve"');
  if (mode === "record") check(file, "recording needs a file");
  else check(group && Array.isArray(roles) && roles.length, "a group and an array of roles are required");
  check(/^rediss?:/.test(url) && URL.canParse(url), "url must be a redis:// or rediss:// URL");
  check(timeoutMs > 0, "timeoutMs must be positive");
  check(shareTokens === null || typeof shareTokens === "boolean", "shareTokens must be true or false");
  check(Number.isSafeInteger(storeBytes) && storeBytes >= 0, "storeBytes must be a number of bytes, or 0 for no store");
  isInstalled = true;
  first.start(pg, { mode, group, roles, file, recordLiterals, url, timeoutMs, shareTokens, storeBytes });
}

/**
 * @param {Pg} pg
 * @param {Required<Options>} options
 */
function start(pg, options) {
  if (gcache) {
    const isSame = JSON.stringify(options) === JSON.stringify(gcache.options);
    if (!isSame) report.warnOnce("the gcache hook is loaded twice, and keeps its first options");
    return hookModule(pg, gcache);
  }
  gcache = new Gcache(options);
  hookModule(pg, gcache);
  if (options.mode === "verify") report.logSummaries();
  try {
    hookAllCopies(gcache);
    if (options.shareTokens !== false && options.mode !== "record") scopes.watchUnscopedCode();
    if (options.shareTokens) scopes.scopeSafeMethods();
  } catch (error) {
    options.shareTokens = false;
    report.warnOnce(`gcache has no scopes, because it cannot observe this runtime: ${error}`);
  }
}

/**
 * @param {unknown} condition
 * @param {string} message
 */
function check(condition, message) {
  if (!condition) throw new TypeError(`gcache: ${message}`);
}

module.exports = { install, middleware, scope, stats };
