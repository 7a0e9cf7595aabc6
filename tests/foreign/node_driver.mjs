// Changes a row with node-postgres, and checks that gcache serves the new value.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { get, invalidate, transaction } from "./gcache.mjs";

const { Client } = createRequire(process.env.NODE_MODULES)("pg");
const client = new Client({ connectionString: process.env.DATABASE_URL });
await client.connect();

assert.equal(await get("scores", "nobody"), null);
await assert.rejects(get("nowhere", "Tom"), /no-such-group/);
// The empty key fails with 400 inside a 200 response.
await assert.rejects(invalidate("scores", ["Ada", ""]), /status 400/);
const before = Number(await get("scores", "Tom"));
const change = async (tx) => {
  const { rows } = await tx.query("UPDATE scores SET score = score + 1 WHERE name = 'Tom' RETURNING name");
  assert.equal(Number(await get("scores", "Tom")), before);
  return rows.map((row) => row.name);
};
await assert.rejects(transaction(client, "scores", async (tx) => { await change(tx); throw new Error("no"); }));
await transaction(client, "scores", change);
assert.equal(Number(await get("scores", "Tom")), before + 1);
await client.end();
