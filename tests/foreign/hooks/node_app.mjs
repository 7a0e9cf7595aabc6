// A node-postgres application with the hook, which application.py drives.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import http from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { inspect, promisify } from "node:util";
import { install, middleware, scope, stats } from "gcache-pg";
import pg from "pg";

const NAME = "SELECT name FROM items WHERE id = $1";
const RENAME = "UPDATE items SET name = $1 WHERE id = 2";
const require = createRequire(import.meta.url);
const [{ timeout, record_literals, ...options }, parameters] = process.argv.slice(2).map((text) => JSON.parse(text));
const configure = ({ dbname, ...rest }) => ({ ...rest, database: dbname });

assert.equal(require("gcache-pg").install, install);
for (const bad of [{ mode: "on" }, { mode: "serve", roles: "app" }, { url: "localhost" }, { typo: 1 }]) {
  assert.throws(() => install(pg, { ...options, ...bad }), /gcache: /);
}
install(pg, { ...options, timeoutMs: timeout * 1000, recordLiterals: record_literals });

const clients = {};
const pool = new pg.Pool({ ...configure(parameters), max: 1 });
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const reply = (value) => console.log(JSON.stringify(value ?? null));
const nameOf = async (source, id) => (await source.query(NAME, [id])).rows[0]?.name;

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
    await db.select().from(samples).where(inArray(samples.id, [1, 2])).orderBy(samples.id),
    await db.transaction((transaction) => transaction.query.samples.findFirst({ where: eq(samples.id, 1) })),
  ];
}

const calls = {
  stats,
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
    await (clients[name] = new pg.Client(configure(parameters))).connect();
  },

  sql(name, template, values) {
    let number = 0;
    const text = template.replaceAll("%s", () => `$${++number}`);
    return clients[name].query({ text, values, rowMode: "array" }).then(
      ({ rows }) => ({ rows }),
      (error) => ({ error: error.code ?? error.stack }),
    );
  },

  scope() {
    reply();
    return scope(serve);
  },
};

async function serve() {
  for (let line; (line = (await lines.next()).value); ) {
    const [name, ...args] = JSON.parse(line);
    if (name === "end") return;
    reply(await calls[name](...args));
  }
}

await serve();
await Promise.all([pool, ...Object.values(clients)].map((it) => it.end()));
