// Counters, log messages and recordings, none of which contain argument values.
const { appendFileSync } = require("./builtins.cjs").fs;
const { hasPrivateLiterals, parameterize, redact } = require("./literals.cjs");
const { remember } = require("./memo.cjs");

const SUMMARY_MS = 60000;
const MAX_LOGGED_CHARS = 16384;

const counts = {
  hits: 0,
  storeHits: 0,
  misses: 0,
  uncached: 0,
  errors: 0,
  mismatches: 0,
  reordered: 0,
  raced: 0,
  stale: 0,
};
const sightings = remember(() => ({ count: 0 }));

/** @type {typeof import("./types.cjs").stats} */
function stats() {
  const reads = counts.hits + counts.misses + counts.uncached;
  return { ...counts, hitRatio: Number((counts.hits / Math.max(reads, 1)).toFixed(3)) };
}

function logSummaries() {
  const log = () => console.warn("gcache verify:", ...Object.entries(stats()).map((entry) => entry.join("=")));
  setInterval(log, SUMMARY_MS).unref();
  process.once("exit", log);
}

/** @param {string} line */
function isNew(line) {
  return !sightings(line).count++;
}

/** @param {string} message */
function warnOnce(message) {
  if (isNew(message)) console.warn(message);
}

/**
 * Counts and logs a failure of the hook, without its message, which can quote a value.
 * @param {unknown} error
 */
function reportFailure(error) {
  const { code, name, message, stack } = Object(error);
  const place = /^ +(at .*)/m.exec(String(stack).replace(message, ""))?.[1] ?? "";
  counts.errors++;
  warnOnce(`the gcache hook failed, so a read uses the database: ${code ?? name} ${place}`);
}

/**
 * @param {string} text
 * @param {boolean} mayWrite
 */
function nameUncached(text, mayWrite) {
  const cause = mayWrite ? ", which may write" : "";
  warnOnce(`gcache does not cache this read${cause}: ${redact(text.slice(0, MAX_LOGGED_CHARS))}`);
}

/**
 * @param {string} statement
 * @param {{file: string, recordLiterals: boolean}} options
 */
function record(statement, { file, recordLiterals }) {
  const text = parameterize(statement);
  if (!isNew(text)) return;
  if (hasPrivateLiterals(text) && !recordLiterals) {
    return warnOnce(`gcache records this statement only with recordLiterals: ${redact(text)}`);
  }
  try {
    appendFileSync(file, `${text};\n`, { mode: recordLiterals ? 0o600 : 0o666 });
  } catch (error) {
    warnOnce(`gcache failed to record a statement: ${error}`);
  }
}

module.exports = { counts, logSummaries, nameUncached, record, reportFailure, stats, warnOnce };
