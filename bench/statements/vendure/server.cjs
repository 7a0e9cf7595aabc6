// Starts Vendure with its default search plugin and a side's settings, which the argument has as JSON.
const { createRequire } = require("node:module");

// As psycopg's prepare_threshold.
const PREPARE_THRESHOLD = 5;
const MAX_PREPARED = 1000;

const setup = JSON.parse(process.argv[2]);
process.env.VENDURE_DISABLE_TELEMETRY = "true";
const load = createRequire(`${setup.packages}/`);
const pg = load("pg");
const gcache = require("../../../clients/node-postgres/index.cjs");
if (setup.hook) gcache.install(pg, setup.hook);
if (setup.isPrepared) nameStatements();
let sqlSeconds = 0;
timeStatements();
const graphql = load("graphql");
const vendure = load("@vendure/core");

/** pg prepares the statements that have a name, and TypeORM gives them none. */
function nameStatements() {
  const { query } = pg.Client.prototype;
  const [uses, names] = [new Map(), new Map()];
  pg.Client.prototype.query = function (/** @type {unknown[]} */ ...args) {
    const [text, ...rest] = args;
    if (typeof text !== "string" || !/^\s*(SELECT|INSERT|UPDATE|DELETE)\b/.test(text)) return query.apply(this, args);
    if (!names.has(text) && names.size < MAX_PREPARED) {
      uses.set(text, (uses.get(text) ?? 0) + 1);
      if (uses.get(text) > PREPARE_THRESHOLD) names.set(text, `s${names.size}`);
    }
    return query.call(this, names.has(text) ? { name: names.get(text), text } : text, ...rest);
  };
}

/** TypeORM always awaits a promise. */
function timeStatements() {
  const { query } = pg.Client.prototype;
  pg.Client.prototype.query = function (/** @type {unknown[]} */ ...args) {
    const startedAt = performance.now();
    return query.apply(this, args)?.finally?.(() => (sqlSeconds += (performance.now() - startedAt) / 1000));
  };
}

/** @typedef {import("node:http").ServerResponse} Response */

/**
 * With --share-tokens, runs a GraphQL query, but no mutation, in a scope. Apollo calls `execute` itself, so the scope
 * spans the request. Every side parses the query, so that they differ only in the hook.
 * @param {{ body: { query: string, operationName?: string } }} request
 * @param {Response} response
 * @param {() => void} next
 */
function scopeQueries({ body }, response, next) {
  const isQuery = graphql.getOperationAST(graphql.parse(body.query), body.operationName)?.operation === "query";
  if (!isQuery || !setup.hook?.shareTokens) return next();
  gcache.scope(() => {
    next();
    return new Promise((resolve) => response.once("close", resolve));
  });
}

/**
 * @param {unknown} _request
 * @param {Response} response
 */
function sendCounters(_request, response) {
  response.end(JSON.stringify(gcache.stats()));
}

/**
 * @param {unknown} _request
 * @param {Response} response
 */
function sendSqlSeconds(_request, response) {
  response.end(String(sqlSeconds));
}

/** Stands in for the asset server, from which the trace requests no file. */
class AssetUrls {
  /**
   * @param {unknown} _request
   * @param {string} path
   */
  toAbsoluteUrl(_request, path) {
    return `/assets/${path}`;
  }
}

const middleware = [
  { route: "sql-seconds", handler: sendSqlSeconds },
  { route: "counters", handler: sendCounters },
  ...(setup.hook ? [{ route: "shop-api", handler: gcache.middleware }] : []),
  { route: "shop-api", handler: scopeQueries },
];
// Connections stay open during the other sides' turns.
const extra = { idleTimeoutMillis: 0 };
const database = { type: "postgres", host: setup.host, port: setup.databasePort, database: "postgres", extra };

vendure
  .bootstrap({
    apiOptions: { hostname: setup.host, port: setup.port, middleware },
    assetOptions: { assetStorageStrategy: new AssetUrls() },
    authOptions: {
      tokenMethod: "bearer",
      superadminCredentials: { identifier: "admin", password: "benchmark" },
      // The reference would not learn that another process has changed a session.
      ...(setup.isReference && { sessionCacheStrategy: new vendure.NoopSessionCacheStrategy() }),
    },
    dbConnectionOptions: { ...database, username: "app", password: "gcache", synchronize: setup.createsSchema },
    paymentOptions: { paymentMethodHandlers: [] },
    logger: new vendure.DefaultLogger({ level: vendure.LogLevel.Warn }),
    plugins: [vendure.DefaultSearchPlugin.init({ indexStockStatus: true })],
  })
  .then(() => console.log("Vendure is listening"));
