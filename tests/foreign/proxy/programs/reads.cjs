// reads.cjs PORT: prints the results of the same reads, outside and inside transactions.
const pg = require("pg");

const text = "SELECT id, name, at, took FROM items WHERE shelf = $1 AND name LIKE $2 AND id = ANY($3) ORDER BY id";

async function main() {
  const client = new pg.Client(`postgres://app:gcache@127.0.0.1:${process.argv[2]}/postgres`);
  await client.connect();
  for (let index = 0; index < 16; index++) {
    if (index % 2) await client.query("BEGIN");
    const name = index < 8 ? undefined : "read";
    const { rows, fields, rowCount } = await client.query({ text, name, values: [1, "item%", [1, 4]] });
    process.stdout.write(`${JSON.stringify([rows, fields, rowCount])}\n`);
    if (index % 2) await client.query("COMMIT");
  }
  await client.end();
}

main();
