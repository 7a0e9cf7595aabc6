// Reads random rows with node-redis or node-postgres, at their default settings, until stdin closes.
// The first line of stdin is the task. Each further line is answered with the number of rows read so far, and with
// the p99 latency of one of the readers since the previous line.
// CommonJS, because only require() finds packages through NODE_PATH.
const { createHistogram } = require("node:perf_hooks");
const { createInterface } = require("node:readline");
const { Client } = require("pg");
const { createClient } = require("redis");

/**
 * @typedef {{url: string, inFlight: number, select: string, rows: [key: string, value: string][]}} Task
 * @typedef {(id: number) => Promise<unknown>} Reader
 */

/**
 * Returns one reader per request in flight. They share a Redis connection, or each have a PostgreSQL connection.
 * @param {Task} task
 * @returns {Promise<Reader[]>}
 */
async function connect({ url, inFlight, select, rows }) {
  if (url.startsWith("redis://")) {
    const client = await createClient({ url }).connect();
    return Array.from({ length: inFlight }, () => (id) => client.get(rows[id][0]));
  }
  const readers = Array.from({ length: inFlight }, async () => {
    const client = new Client({ connectionString: url });
    await client.connect();
    /** @type {Reader} */
    return async (id) => (await client.query({ name: "row", text: select, values: [id] })).rows[0].v;
  });
  return Promise.all(readers);
}

let rowsRead = 0;
const latenciesUs = createHistogram();

/**
 * Records the latency of a reader's requests. Doing so for all readers would add to the client's CPU time.
 * @param {Reader} read
 * @returns {Reader}
 */
function timed(read) {
  return async (id) => {
    const began = performance.now();
    const value = await read(id);
    latenciesUs.record(Math.ceil((performance.now() - began) * 1000));
    return value;
  };
}

/**
 * @param {Reader} read
 * @param {Task["rows"]} rows
 * @returns {Promise<never>}
 */
async function readForever(read, rows) {
  for (;;) {
    const id = Math.floor(Math.random() * rows.length);
    if ((await read(id)) !== rows[id][1]) throw new Error(`row ${id} has a wrong value`);
    rowsRead += 1;
  }
}

/** @returns {Promise<void>} */
async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    if (line === "") {
      console.log(JSON.stringify({ rowsRead, p99Us: latenciesUs.percentile(99) }));
      latenciesUs.reset();
      continue;
    }
    /** @type {Task} */
    const task = JSON.parse(line);
    const [first, ...others] = await connect(task);
    // A rejection ends the process.
    for (const read of [timed(first), ...others]) void readForever(read, task.rows);
  }
  process.exit(0);
}

void main();
