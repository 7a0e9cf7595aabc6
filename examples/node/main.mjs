// Runs the commands `get NAME...` and `set SCORE NAME...` from standard input. See ../README.md.
import { createInterface } from "node:readline";
import pg from "pg";
import { Cache } from "./cache.mjs";

const GROUP = process.env.GCACHE_GROUP ?? "scores";
const SELECT = "SELECT score::text FROM scores WHERE name = $1";
const UPSERT = `INSERT INTO scores SELECT unnest($1::text[]), $2
  ON CONFLICT (name) DO UPDATE SET score = excluded.score`;

if (!process.env.DATABASE_URL) throw new Error("DATABASE_URL is not set");
// The fallback gets only part of the pool, so that writes continue while gcache is unavailable.
const database = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 10 });
const cache = new Cache((process.env.GCACHE_URLS ?? "redis://127.0.0.1:9379").split(","), 4);

/** @param {string} name */
async function getScore(name) {
  let source = "gcache";
  const value = await cache.get(`${GROUP}:${name}`, async () => {
    source = "database";
    const { rows } = await database.query(SELECT, [name]);
    return rows[0]?.score ?? null;
  });
  return `${value ?? "no row"} (${source})`;
}

/**
 * @param {string} score
 * @param {string[]} names
 */
async function setScores(score, names) {
  try {
    await database.query(UPSERT, [names, score]); // Commits, because there is no explicit transaction.
  } finally {
    // A commit can take effect and still report an error.
    await cache.invalidate(names.map((name) => `${GROUP}:${name}`));
  }
  return "updated";
}

/** @param {Error} error */
const describe = (error) => `error: ${error.message}`;

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.trim().split(/\s+/);
  if (command === "get" && words.length > 0) {
    await Promise.all(words.map(async (name) => console.log(`${name}: ${await getScore(name).catch(describe)}`)));
  } else if (command === "set" && words.length > 1) {
    console.log(await setScores(words[0], words.slice(1)).catch(describe));
  } else {
    console.log("error: expected get NAME... or set SCORE NAME...");
  }
}
cache.close();
await database.end();
