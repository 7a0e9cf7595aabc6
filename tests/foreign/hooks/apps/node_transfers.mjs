// The requests of transfers.py, in Node.js.
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

const [MAX_ATTEMPTS, WAIT_SECONDS, WORKERS] = [200, 60, 4];

async function fetch(source, template, ...values) {
  let number = 0;
  return (
    await source.query(
      template.replaceAll("%s", () => `$${++number}`),
      values,
    )
  ).rows;
}

async function request({ statements, handle, pool, queue }, [number, kind, changes, text]) {
  const wallets = changes.map(([wallet]) => wallet);

  async function read(source, floors = []) {
    const rows = [];
    for (const wallet of wallets) rows.push(...(await fetch(source, text, wallet)));
    floors.forEach((floor, index) => assert(rows[index].version >= Number(floor), "a read missed an earlier commit"));
    return rows;
  }

  async function transfer() {
    const client = await pool.connect();
    let end = "ROLLBACK";
    try {
      await client.query("BEGIN");
      if (kind in statements) for (const wallet of wallets) await fetch(client, statements[kind], wallet);
      for (const [index, { balance, version }] of (await read(client)).entries()) {
        const [wallet, amount] = changes[index];
        if (kind !== "optimistic") await fetch(client, statements.write, balance + amount, wallet);
        else if (!(await fetch(client, statements.swap, balance + amount, wallet, version)).length) return false;
      }
      end = "COMMIT";
      return true;
    } finally {
      await client.query(end).finally(client.release);
    }
  }

  const floors = await queue.mget(wallets);
  await handle(kind === "get" ? "GET" : "POST", async () => {
    let versions = (await read(pool, floors)).map(({ version }) => version + 1);
    if (kind === "get") return assert((await fetch(pool, statements.total))[0].sum === 0, "the total is wrong");
    if (kind === "job") {
      await queue.rpush("jobs", JSON.stringify([number, changes]));
      versions = JSON.parse((await queue.blpop(`done:${number}`, WAIT_SECONDS))[1]);
      await read(pool, versions);
    } else if (kind === "redis_lock") {
      const signal = AbortSignal.timeout(WAIT_SECONDS * 1000);
      while (!(await queue.setnx("lock", number))) await setTimeout(2, null, { signal });
      await transfer().finally(() => queue.del("lock"));
    } else {
      for (let attempt = 1; !(await transfer()); attempt++) assert(attempt < MAX_ATTEMPTS, "too many conflicts");
    }
    await queue.mset(wallets.flatMap((wallet, index) => [wallet, versions[index]]));
  });
}

/** Returns the failures. */
export async function run(statements, operations, handle, pool) {
  const { Redis } = await import("ioredis");
  const [remaining, failures] = [operations.values(), []];
  const work = async () => {
    const context = { statements, handle, pool, queue: new Redis({ path: "redis.sock" }) };
    for (const it of remaining) await request(context, it).catch((error) => failures.push(`${it[1]}: ${error}`));
    context.queue.disconnect();
  };
  await Promise.all(Array.from({ length: WORKERS }, work));
  await pool.end();
  return failures;
}
