// Runs the scenario with ioredis.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createRequire } = require("node:module");

const Redis = createRequire(process.env.NODE_MODULES)("ioredis");

const KEY = process.env.OWN_KEY;
const BINARY = Buffer.from([...Array(256).keys()]);

/** @param {import("ioredis").Redis} client */
async function reads(client) {
  assert.equal(await client.ping(), "PONG");
  assert.equal(await client.get("rows:text"), "hello");
  assert.equal(await client.get("rows:absent"), null);
  assert.deepEqual(await client.getBuffer("rows:binary"), BINARY);
  assert.deepEqual(await client.getBuffer("rows:large"), Buffer.concat(Array(1024).fill(BINARY)));
  assert.deepEqual(await client.mget("rows:text", "rows:absent", "rows:empty"), ["hello", null, ""]);
  assert.equal(await client.exists("rows:text", "rows:absent", "rows:empty"), 2);
  const [value, status, age] = await client.call("GCACHE.GET", "rows:text");
  assert.deepEqual([value, status.includes("hit"), Number.isInteger(age)], ["hello", true, true]);
}

/** @param {import("ioredis").Redis} client */
async function invalidations(client) {
  for (const invalidate of ["del", "unlink"]) {
    const cached = await client.get(KEY);
    assert.equal(await client.get(KEY), cached);
    const ttl = await client.ttl(KEY);
    assert.ok(ttl > 0 && ttl <= 3600, `TTL ${ttl}`);
    assert.equal(await client[invalidate](KEY), 1);
    assert.equal(await client.ttl(KEY), -2);
    assert.ok((await client.get(KEY)) > cached);
  }
  for (const batch of ["pipeline", "multi"]) {
    const results = await client[batch]().get(KEY).del(KEY).get(KEY).get("rows:absent").exec();
    const [old, deleted, fresh, absent] = results.map(([error, value]) => error ?? value);
    assert.deepEqual([fresh > old, deleted, absent], [true, 1, null]);
  }
}

/** @param {import("ioredis").Redis} client */
async function errors(client) {
  const connection = await client.client("ID");
  await assert.rejects(client.set("rows:text", "changed"), /read-through/);
  await assert.rejects(client.get("nowhere:text"), /no-such-group/);
  await assert.rejects(client.mget("rows:text", "nowhere:text"), /no-such-group/);
  await assert.rejects(client.hgetall("rows:text"), /unknown command/);
  await assert.rejects(client.multi().get("rows:text").set("rows:text", "changed").exec(), /EXECABORT/);
  assert.equal(await client.get("rows:text"), "hello");
  assert.equal(await client.client("ID"), connection);
}

/** @param {string} url @param {RegExp} reason */
async function refused(url, reason) {
  const client = new Redis(url);
  await assert.rejects(once(client, "ready"), reason);
  client.on("error", () => {}).disconnect();
}

async function main() {
  for (const url of process.argv.slice(2)) {
    const client = new Redis(url).on("error", assert.ifError);
    await reads(client);
    await invalidations(client);
    await errors(client);
    assert.equal(await client.quit(), "OK");
  }
  await refused(process.env.WRONG_PASSWORD_URL, /WRONGPASS/);
  await refused(process.env.NO_PASSWORD_URL, /NOAUTH/);
  console.log("ok");
}

main();
