// Converts arguments and results with pg's own code, and compares results.
const { isDeepStrictEqual } = require("node:util");
const { counts, warnOnce } = require("./report.cjs");
const { MAX_CHARS, redact } = require("./sql.cjs");

/** @import { Answer, Gcache, Statement } from "./client.cjs" */
/** @import { Config, Pg } from "./internals.cjs" */

/**
 * Returns the text that pg would send for each value, or null if one is NULL, binary or invalid.
 * @param {Pg} pg
 * @param {unknown} values
 */
function serialize(pg, values) {
  if (!Array.isArray(values)) return null;
  try {
    // The pg module does not expose its serializer, but passes it to a connection.
    let message = { valueMapper: (/** @type {unknown} */ value) => value };
    const bind = (/** @type {typeof message} */ given) => (message = given);
    new pg.Query({ text: "" }).prepare({ bind, parse() {}, describe() {}, execute() {}, sync() {} });
    const texts = Array.from(values, (value) => message.valueMapper(value));
    return texts.every((text) => typeof text === "string") && texts.join().length <= MAX_CHARS ? texts : null;
  } catch {
    return null; // pg reports it when it runs the statement.
  }
}

/**
 * @param {Pg} pg
 * @param {Config} config
 * @param {Answer} answer
 */
function buildResult(pg, config, { columns, rows }) {
  const result = new pg.Query(config)._result;
  const unknown = { tableID: 0, columnID: 0, dataTypeSize: -1, dataTypeModifier: -1 };
  result.addFields(columns.map(({ name, type }) => ({ name, dataTypeID: type, format: "text", ...unknown })));
  result.rows = rows.map((row) => result.parseRow(row));
  result.addCommandComplete({ text: `SELECT ${rows.length}` });
  return result;
}

/**
 * @param {Gcache} gcache
 * @param {Statement} statement
 * @param {Answer} cached
 * @param {Omit<Answer, "isHit">} actual
 */
async function verify(gcache, statement, cached, actual) {
  if (!isDeepStrictEqual(cached.columns, actual.columns)) return reportDifference("mismatches", statement);
  if (isDeepStrictEqual(cached.rows, actual.rows)) return;
  const [left, right] = [cached, actual].map(({ rows }) => rows.map((row) => JSON.stringify(row)).sort());
  if (isDeepStrictEqual(left, right)) return reportDifference("reordered", statement);
  // A commit between the two reads also changes gcache's answer.
  const again = await gcache.query(statement, "now");
  if (again && !isDeepStrictEqual(again.rows, cached.rows)) counts.raced++;
  else reportDifference("mismatches", statement);
}

/**
 * @param {"mismatches" | "reordered"} counter
 * @param {Statement} statement
 */
function reportDifference(counter, { text }) {
  counts[counter]++;
  warnOnce(`gcache differs from the database (${counter}): ${redact(text)}`);
}

module.exports = { buildResult, reportDifference, serialize, verify };
