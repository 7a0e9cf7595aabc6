// A Node.js application for hits.py. Prints each round's CPU microseconds per hit, without and with trace comments.
const { randomBytes } = require("node:crypto");
const gcache = require("../../clients/node-postgres/index.cjs");

const { packages, hook, database, statement, rows, page, rounds } = JSON.parse(process.argv[2]);
const pg = require(`${packages}/node_modules/pg`);
gcache.install(pg, hook);
const client = new pg.Client({ ...database, database: database.dbname });

/**
 * Null unless nearly all reads were hits. Like an ORM's, each text is a new string.
 * @param {boolean} hasComments
 */
async function microsPerHit(hasComments) {
  const comment = () => (hasComments ? ` /*traceparent='00-${randomBytes(24).toString("hex")}-01'*/` : "");
  const texts = Array.from({ length: rows }, () => Buffer.from(statement + comment()).toString());
  const [{ hits }, before] = [gcache.stats(), process.cpuUsage()];
  for (let first = 0; first < rows; first += page) {
    await gcache.scope(async () => {
      for (let row = first; row < first + page; row++) await client.query(texts[row], [row + 1]);
    });
  }
  const { user, system } = process.cpuUsage(before);
  return gcache.stats().hits - hits >= 0.99 * rows ? (user + system) / rows : null;
}

async function main() {
  const results = [];
  await client.connect();
  while (results.length < rounds) results.push([await microsPerHit(false), await microsPerHit(true)]);
  console.log(JSON.stringify(results));
  await client.end();
}

main();
