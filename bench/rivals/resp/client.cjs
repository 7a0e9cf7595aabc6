// Reads random rows with node-redis or node-postgres, at their default settings, until stdin closes.
// The first line of stdin is the task. Each further line is answered with the number of rows read so far.
// CommonJS, because only require() finds packages through NODE_PATH.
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
      console.log(String(rowsRead));
      continue;
    }
    /** @type {Task} */
    const task = JSON.parse(line);
    // A rejection ends the process.
    for (const read of await connect(task)) void readForever(read, task.rows);
  }
  process.exit(0);
}

void main();
