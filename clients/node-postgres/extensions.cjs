// Asks the database which of the functions that the hook does not list are read-only, such as those of PostGIS.

const MAX_NAMES = 256;
// The interval between lookups while no function is trusted.
const RETRY_MS = 60000;
const NAME = /^[a-z_][a-z0-9_]{0,62}$/;
// Every overload in every schema must qualify. An application's own function can take a lock whatever it declares.
// A stable function that returns a set, such as crosstab, may run SQL from a string.
const COLUMN = `array_to_string(ARRAY(SELECT proname FROM pg_catalog.pg_proc p WHERE proname = ANY ('{%s}') GROUP BY 1
  HAVING bool_and(provolatile = 'i' AND p.oid < 16384 OR (provolatile = 'i' OR provolatile = 's' AND NOT proretset) AND EXISTS (
    SELECT FROM pg_catalog.pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e'))), ' ') AS names`;

const seen = new Set();
let [trusted, dueAt] = [new Set(), Infinity];

/**
 * Whether all are known to be read-only. The next session check looks up the new ones.
 * @param {string[]} names
 */
function trusts(names) {
  for (const name of names) {
    if (seen.has(name) || seen.size >= MAX_NAMES || !NAME.test(name)) continue;
    seen.add(name);
    dueAt = 0;
  }
  return names.every((name) => trusted.has(name));
}

/** Called after DDL, which can add an overload. */
function forget() {
  trusted.clear();
  seen.clear();
}

/**
 * @param {(column: string) => Promise<Record<string, string>>} select Returns a row from gcache's database.
 * @param {number} maxStalenessMs
 */
async function lookUpIfDue(select, maxStalenessMs) {
  const now = performance.now();
  if (!seen.size || now < dueAt) return;
  dueAt = now + RETRY_MS;
  const { names = "" } = await select(COLUMN.replace("%s", [...seen].join()));
  trusted = new Set(names.match(/\w+/g));
  if (trusted.size) dueAt = Math.min(dueAt, now + maxStalenessMs);
}

module.exports = { forget, lookUpIfDue, trusts };
