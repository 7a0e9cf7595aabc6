// A node-postgres application with the hook, which application.py drives.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { EventEmitter, once } from "node:events";
import http from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { inspect, promisify } from "node:util";
import * as gcache from "gcache-pg";
import { start } from "./node_startup.mjs";
import * as transfers from "./node_transfers.mjs";

const NAME = "SELECT name FROM items WHERE id = $1";
const RENAME = "UPDATE items SET name = $1 WHERE id = 2";
const require = createRequire(import.meta.url);
const [given, parameters] = process.argv.slice(2).map((text) => JSON.parse(text));
const { timeout, record_literals, share_tokens, store_bytes, ...options } = given;
if (share_tokens !== undefined) options.shareTokens = share_tokens;
if (store_bytes !== undefined) options.storeBytes = store_bytes;
if (timeout !== undefined) options.timeoutMs = timeout * 1000;
const configure = ({ dbname, ...rest }) => ({ ...rest, database: dbname });
const { middleware, scope, stats } = gcache;
const { pg, clients, spans, install = gcache.install } = await start(configure(parameters));

assert.equal(require("gcache-pg").install, gcache.install);
for (const bad of [{ mode: "on" }, { mode: "serve", roles: "app" }, { url: "localhost" }, { typo: 1 }]) {
  assert.throws(() => install(pg, { ...options, ...bad }), /gcache: /);
}
install(pg, { ...options, recordLiterals: record_literals });

const pool = new pg.Pool({ ...configure(parameters), max: 1 });
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const reply = (value) => console.log(JSON.stringify(value ?? null));
const nameOf = async (source, id) => (await source.query(NAME, [id])).rows[0]?.name;
const withoutScope = AsyncResource.bind((action) => action());
let collect, notification, otherRequest, started;

function handle(method, view) {
  const response = new EventEmitter();
  return new Promise((resolve) => middleware({ method }, response, () => resolve(view()))).finally(() => {
    response.emit("close");
  });
}

async function plainResults() {
  const client = clients.main;
  const text = "SELECT *, id FROM samples WHERE id = ANY($1) ORDER BY 1 DESC";
  const values = [[1, 2, 3, 4]];
  const types = { getTypeParser: (oid) => (value) => `${oid}:${value}` };
  const filter = "SELECT id FROM samples WHERE big = $1 AND moment > $2 AND flag = $3 AND doc = $4 AND label LIKE $5";
  client.setTypeParser(20, BigInt);
  pg.types.setTypeParser(1700, Number);
  const results = [
    await pool.query(text, values),
    await pool.query(filter, [9007199254740993n, new Date(0), true, { a: [1, null] }, "O'Neil \\\\%🦀"]),
    await promisify(pool.query).call(pool, NAME, [9]),
    await promisify(client.query).call(client, text, values),
    await new Promise((resolve) => client.query({ text, values, callback: (_, result) => resolve(result) })),
    ...(await Promise.all([client.query({ text, values, rowMode: "array" }), client.query({ text, types }, values)])),
  ];
  return results.map(({ command, rowCount, rows, fields }) => {
    return [command, rowCount, rows, fields.map((field) => [field.name, field.dataTypeID])];
  });
}

async function knexResults() {
  const knex = require("knex")({ client: "pg", connection: configure(parameters) });
  const results = [
    await knex("samples").whereIn("id", [3, 1, 2]).orderBy("id").limit(2),
    await knex("samples").count().first(),
    await knex.transaction((transaction) => transaction("items").where({ id: 1 }).pluck("name")),
  ];
  await knex.destroy();
  return results;
}

async function drizzleResults() {
  const { eq, inArray } = require("drizzle-orm");
  const { pgTable, integer, interval, jsonb, text, timestamp } = require("drizzle-orm/pg-core");
  const moment = timestamp({ withTimezone: true });
  const samples = pgTable("samples", { id: integer(), moment, span: interval(), doc: jsonb(), tags: text().array() });
  const db = require("drizzle-orm/node-postgres").drizzle(pool, { schema: { samples } });
  return [
    await db
      .select()
      .from(samples)
      .where(inArray(samples.id, [1, 2]))
      .orderBy(samples.id),
    await db.transaction((transaction) => transaction.query.samples.findFirst({ where: eq(samples.id, 1) })),
  ];
}

const calls = {
  stats,
  spans,
  refresh: () => nameOf(pool, 2),
  request_kinds: () => ["promises", "callbacks"],
  rename_without_scope: AsyncResource.bind(async (name) => void (await pool.query(RENAME, [name]))),

  // Every read here must be served.
  async workload() {
    const results = await scope(async () => [await plainResults(), await knexResults(), await drizzleResults()]);
    return results.flat().map((result) => inspect(result, { depth: null, maxStringLength: null }));
  },

  async edge_cases() {
    const client = clients.main;
    assert.throws(() => client.query(null), TypeError);
    await assert.rejects(client.query(NAME, 1), /must be an array/);
    await assert.rejects(client.query(NAME, [1, 2]), { code: "08P01" });
    assert.equal(await nameOf(client, null), undefined);
    const types = { getTypeParser: () => () => assert.fail("from a parser") };
    await assert.rejects(client.query({ text: NAME, values: [1], types }), /from a parser/);
    for (const config of [{ text: NAME }, {}, { text: NAME }]) {
      assert.deepEqual((await client.query({ ...config, name: "prepared" }, [1])).rows, [{ name: "one" }]);
    }

    // Statements that are not awaited keep their order.
    await client.query(RENAME, ["before"]);
    const before = nameOf(client, 2);
    client.query(RENAME, ["after"]);
    const after = nameOf(client, 2);
    client.query(new pg.Query("SET search_path = acme"));
    assert.deepEqual(await Promise.all([before, after, nameOf(client, 1)]), ["before", "after", "acme"]);
    assert.equal(await nameOf(client, 1), "acme");

    const cursor = client.query(new (require("pg-cursor"))(NAME, [1]));
    assert.deepEqual(await cursor.read(5), [{ name: "acme" }]);

    const closed = new pg.Client(configure(parameters));
    await closed.connect();
    await nameOf(closed, 1);
    await closed.end();
    await assert.rejects(nameOf(closed, 1), /not queryable/);
  },

  async request(kind) {
    // The request waits for the pool's only client, which is released outside its scope.
    const release = AsyncResource.bind((await pool.connect()).release);
    const read = (count, done) => (count ? pool.query(NAME, [1], () => read(count - 1, done)) : done());
    const server = http.createServer((request, response) => {
      middleware(request, response, () => {
        if (kind === "callbacks") read(3, () => response.end());
        else Promise.all([1, 1, 1].map((id) => nameOf(pool, id))).then(() => response.end());
      });
      release();
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const request = http.get({ host: "127.0.0.1", port: server.address().port, agent: false });
    (await once(request, "response"))[0].resume();
    server.close();
  },

  async connect(name, parameters) {
    await clients[name]?.end();
    await (clients[name] = new pg.Client(configure(parameters))).on("error", () => {}).connect();
  },

  sql(name, template, values) {
    let number = 0;
    const text = template.replaceAll("%s", () => `$${++number}`);
    return clients[name].query({ text, values, rowMode: "array" }).then(
      ({ rows }) => ({ rows }),
      (error) => ({ error: error.code ?? error.stack }),
    );
  },

  printed: async (text, values) => inspect((await calls.sql("main", text, values)).rows),

  // Everything that a statement shows to the application.
  async observed(template, values) {
    const [client, seen] = [clients.main, []];
    const query = client.query(new pg.Query(template.replace("%s", "$1"), values));
    for (const event of ["row", "end", "error"]) query.on(event, (it) => seen.push([event, it.message, { ...it }]));
    await once(client, "drain");
    return [inspect(seen, { depth: 4 }), client.getTransactionStatus?.()];
  },

  async repeat(count, ...statements) {
    while (count--) for (const [text, ...values] of statements) await calls.sql("main", text, values);
  },

  start_reads(count, text, values) {
    started = Array.from({ length: count }, async (_, name) => {
      await calls.connect(name, parameters);
      return name % 2 ? calls.scoped("sql", name, text, values) : calls.sql(name, text, values);
    });
  },

  async start_scoped_reads(count, text, values) {
    const names = Array.from({ length: count }, (_, name) => name);
    for (const name of names) await calls.connect(name, parameters);
    started = names.map((name) => calls.scoped("sql", name, text, values));
  },

  advance_clock(seconds) {
    const now = performance.now.bind(performance);
    performance.now = () => now() + 1000 * seconds;
  },

  // The memory of a store that has been offered `count` results.
  store_memory(limit, count, valueChars) {
    const { Store, storeKey } = require("gcache-pg/store.cjs");
    const fill = () => {
      const store = new Store(limit);
      store.apply({ cursor: "", position: "", epoch: "", tags: null, statements: ["a"] });
      for (let number = 0; number < count; number++) {
        const key = storeKey({ text: NAME, zone: "", values: [String(number), "€".repeat(valueChars / 10)] });
        const result = { columns: [{ name: "name", type: 25 }], rows: [["€".repeat(valueChars)]] };
        store.put(key, store.stamp("a", [number, number + 1]), result);
      }
      return store;
    };
    // The first fill compiles the code.
    const [stores, before] = [[fill()], calls.heap_bytes()];
    stores.push(fill());
    return (calls.heap_bytes() - before) / (stores.length - 1);
  },

  // Each request's first result is `step` after that of the one before.
  async read_results(text, first, step, requests, results, repeats) {
    for (let start = first; requests--; start += step) {
      const numbers = Array.from({ length: results }, (_, index) => start + index);
      await calls.scoped("repeat", repeats, ...numbers.map((it) => [text, String(it), "é".repeat(it % 500)]));
    }
  },

  heap_bytes() {
    if (!collect) {
      require("node:v8").setFlagsFromString("--expose-gc");
      collect = require("node:vm").runInNewContext("gc");
    }
    collect();
    collect();
    return process.memoryUsage().heapUsed + process.memoryUsage().arrayBuffers;
  },

  finish_reads: () => Promise.all(started),

  // The copy loads after the hook was installed.
  async other_connections() {
    const drivers = { same: pg, copy: (await import("pg-copy")).default, native: pg.native };
    assert.notEqual(drivers.copy.Client, pg.Client);
    for (const [kind, { Client }] of Object.entries(drivers)) {
      await (clients[kind] = new Client(configure(parameters))).connect();
    }
    return Object.keys(drivers);
  },

  execute: async (kind, text) => void (await clients[kind].query(text)),

  async listen(kind) {
    await clients[kind].query("LISTEN changed");
    notification = new Promise((resolve) => clients[kind].once("notification", resolve));
  },

  async wait_for_notification(kind) {
    await notification;
    // Only the next listener may reveal the next notification.
    (clients[kind].connection ?? clients[kind].native).removeAllListeners("notification");
  },

  begin_other_request(method) {
    withoutScope(() => middleware({ method }, new EventEmitter(), () => (otherRequest = new AsyncResource("request"))));
  },

  resume_other_request: () => otherRequest.runInAsyncScope(async () => {}),

  read_on_each_message(port, opener) {
    const connect = () => require("node:net").connect(port, "127.0.0.1");
    const socket = opener === "GET" ? connect() : withoutScope(connect);
    socket.on(
      "data",
      AsyncResource.bind(() => clients.main.query(NAME, [2], (_, { rows }) => socket.write(rows[0].name))),
    );
  },

  rename_on_each_message(port) {
    const socket = require("node:net").connect(port, "127.0.0.1");
    socket.on("data", (name) => calls.rename_without_scope(String(name)).then(() => socket.write("done")));
  },

  overflow() {
    const walk = async (value) => (Array.isArray(value) ? await walk(value[0]) : value);
    return walk(JSON.parse("[".repeat(30000) + "]".repeat(30000))).catch((error) => error.name);
  },

  async events() {
    const [client, events] = [clients.main, []];
    const drained = () => new Promise((resolve) => client.once("drain", () => resolve(events.push("drain"))));
    for (const id of [1, 3, 1]) client.query(NAME, [id], (_, { rows }) => events.push(rows[0].name));
    await drained();
    events.push(...(await client.query(Object.create({ text: NAME, values: [1], rowMode: "array" }))).rows);
    const query = client.query(new pg.Query(NAME, [1]));
    query.on("row", ({ name }) => events.push(`row ${name}`)).on("end", () => events.push("end"));
    await drained();
    return events;
  },

  async read_with_time_limit() {
    await calls.connect("limited", { ...parameters, query_timeout: 20000 });
    return nameOf(clients.limited, 1);
  },

  read_during_stall(ms) {
    setTimeout(setImmediate, 150, () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms));
    return nameOf(clients.main, 1);
  },

  privacy(text) {
    const { hasPrivateLiterals, parameterize } = require("gcache-pg/literals.cjs");
    return [
      hasPrivateLiterals(parameterize(text)),
      require("gcache-pg/routes.cjs").routeOf(text).route.reportedSql({}),
    ];
  },

  estimate(waits) {
    const estimator = new (require("gcache-pg/timing.cjs").Estimator)();
    return waits.map((wait) => estimator.databaseMs(...wait));
  },

  stall_after_sending(text, ms) {
    const result = calls.sql("main", text, []);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    return result;
  },

  // Only the fields of cached results have no table.
  break_decoding(fault) {
    pg.Query.prototype.handleDataRow = function ({ fields }) {
      const isCached = this._result.fields[0].name === "name" && !this._result.fields[0].tableID;
      assert(!isCached || fault === "value");
      this._result.addRow(this._result.parseRow(isCached ? ["wrong"] : fields));
    };
  },

  transfers: (statements, operations) =>
    transfers.run(statements, operations, handle, new pg.Pool(configure(parameters))),

  scoped: (name, ...args) => scope(() => calls[name](...args)),

  enter(kind) {
    reply();
    return kind === "job" ? serve() : kind === "scope" ? scope(serve) : handle(kind, serve);
  },
};

async function serve() {
  for (let line; (line = (await lines.next()).value);) {
    const [name, ...args] = JSON.parse(line);
    if (name === "end") return;
    reply(await calls[name](...args));
  }
}

await serve();
await Promise.all([pool, ...Object.values(clients)].map((it) => it.end()));
