// Runs the Node.js example; drivers.py describes the commands.
import assert from "node:assert/strict";
import dns from "node:dns/promises";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { get, invalidate, InvalidationError, transaction } from "./gcache.mjs";

async function native(group, keys) {
  const { Client } = createRequire(process.env.NODE_MODULES)("pg");
  const client = new Client({ connectionString: process.env.DATABASE_URL });
  await client.connect();
  for (const key of [keys[0], BigInt(keys[1])]) {
    const before = Number(await get(group, key));
    const change = async (tx) => {
      await tx.query("UPDATE scores SET score = score + 1 WHERE name = $1", [String(key)]);
      assert.equal(Number(await get(group, key)), before);
      return [key];
    };
    const fail = (tx) => change(tx).then(() => Promise.reject(new Error("roll back")));
    await assert.rejects(transaction(client, group, fail), /roll back/);
    await transaction(client, group, change);
    assert.equal(Number(await get(group, key)), before + 1);
  }
  await assert.rejects(transaction(client, group, () => [""]), InvalidationError);
  const before = Number(await get(group, keys[0]));
  await client.query("UPDATE scores SET score = score + 1 WHERE name = $1", [keys[0]]);
  await assert.rejects(invalidate(group, [null, keys[0]]), TypeError);
  assert.equal(Number(await get(group, keys[0])), before + 1, "a key of the wrong type left another key stale");
  // The commit fails, and neither the failed rollback nor the failed invalidation may hide that.
  const disconnect = () => client.end().then(() => [""]);
  await assert.rejects(transaction(client, group, disconnect), (error) => error.cause instanceof InvalidationError);
  for (const wrong of ["Tom", [Number(keys[1])], [undefined], [new Date()]]) {
    await assert.rejects(invalidate(group, wrong), TypeError);
  }
}

if (process.env.TEST_ADDRESSES) {
  dns.lookup = async () => process.env.TEST_ADDRESSES.split(",").map((address) => ({ address, family: 4 }));
}

const operations = {
  get: async (group, keys) => ({ values: await Promise.all(keys.map((key) => get(group, key))) }),
  invalidate,
  native,
};

for await (const line of createInterface({ input: process.stdin })) {
  const { op, group, keys } = JSON.parse(line);
  const reply = await operations[op](group, keys).catch((error) => ({ error: String(error), keys: error.keys }));
  console.log(JSON.stringify(reply ?? {}));
}
