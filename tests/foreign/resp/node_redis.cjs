// Runs the scenario with node-redis.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createRequire } = require("node:module");

const { createClient, RESP_TYPES } = createRequire(process.env.NODE_MODULES)("redis");

const KEY = process.env.OWN_KEY;
const BINARY = Buffer.from([...Array(256).keys()]);

/** @param {import("redis").RedisClientType} client */
async function reads(client) {
  const binary = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  assert.equal(await client.ping(), "PONG");
  assert.equal(await client.get("rows:text"), "hello");
  assert.equal(await client.get("rows:absent"), null);
  assert.deepEqual(await binary.get("rows:binary"), BINARY);
  assert.deepEqual(await binary.get("rows:large"), Buffer.concat(Array(1024).fill(BINARY)));
  assert.deepEqual(await client.mGet(["rows:text", "rows:absent", "rows:empty"]), ["hello", null, ""]);
  assert.equal(await client.exists(["rows:text", "rows:absent", "rows:empty"]), 2);
  const [value, status, age] = await client.sendCommand(["GCACHE.GET", "rows:text"]);
  assert.deepEqual([value, status.includes("hit"), Number.isInteger(age)], ["hello", true, true]);
}

/** @param {import("redis").RedisClientType} client */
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
  for (const run of [
    () => Promise.all([client.get(KEY), client.del(KEY), client.get(KEY), client.get("rows:absent")]),
    () => client.multi().get(KEY).del(KEY).get(KEY).get("rows:absent").exec(),
  ]) {
    const [old, deleted, fresh, absent] = await run();
    assert.deepEqual([fresh > old, deleted, absent], [true, 1, null]);
  }
}

/** @param {import("redis").RedisClientType} client */
async function errors(client) {
  const connection = await client.clientId();
  await assert.rejects(client.set("rows:text", "changed"), /read-through/);
  await assert.rejects(client.get("nowhere:text"), /no-such-group/);
  await assert.rejects(client.mGet(["rows:text", "nowhere:text"]), /no-such-group/);
  await assert.rejects(client.hGetAll("rows:text"), /unknown command/);
  await assert.rejects(client.multi().get("rows:text").set("rows:text", "changed").exec(), /read-through/);
  assert.equal(await client.get("rows:text"), "hello");
  assert.equal(await client.clientId(), connection);
}

/**
 * node-redis retries a failed handshake forever, and reports the reason only in `error` events.
 * @param {import("redis").RedisClientOptions} options @param {RegExp} reason
 */
async function refused(options, reason) {
  const client = createClient(options).on("error", () => {});
  const connecting = client.connect();
  await assert.rejects(once(client, "ready"), reason);
  await assert.rejects(once(client, "ready"), reason);
  client.destroy();
  await Promise.allSettled([connecting]);
}

async function main() {
  const urls = process.argv.slice(2);
  for (const url of urls) {
    const client = await createClient({ url }).on("error", assert.ifError).connect();
    await reads(client);
    await invalidations(client);
    await errors(client);
    await client.close();
  }
  await refused({ url: process.env.WRONG_PASSWORD_URL }, /WRONGPASS/);
  await refused({ url: process.env.NO_PASSWORD_URL }, /NOAUTH/);
  await refused({ url: urls[0], RESP: 3, clientSideCache: {} }, /CLIENT TRACKING/);
  console.log("ok");
}

main();
