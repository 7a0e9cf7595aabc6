// Compares the answer of gcache or the store with the database's response.
const { isDeepStrictEqual } = require("./builtins.cjs").util;
const { redact } = require("./literals.cjs");
const { counts, reportFailure, warnOnce } = require("./report.cjs");
const { contents, toMessages } = require("./results.cjs");

/** @import { Answer } from "./client.cjs" */
/** @import { Message } from "./internals.cjs" */

// SQLSTATE classes that say nothing about a result, such as that of a timeout.
const TRANSIENT_ERROR = /^(08|40|53|55|57)/;

/**
 * @param {import("./reads.cjs").Read} read
 * @param {Answer} answer
 * @param {Message[]} response
 * @param {(messages: Message[]) => unknown} decode With the query's row mode and type parsers.
 */
async function verify(read, answer, response, decode) {
  /** @param {"mismatches" | "reordered" | "stale"} counter */
  const report = (counter) => {
    counts[counter]++;
    warnOnce(`gcache differs from the database (${counter}): ${redact(read.statement.text)}`);
  };
  // The text comes first, because type parsers can hide differences.
  const actual = contents(response);
  if (TRANSIENT_ERROR.test(Object(actual.error).code)) return;
  if (actual.error || !isDeepStrictEqual(answer.columns, actual.columns)) return report("mismatches");
  const expected = decode(response);
  let served;
  try {
    served = decode(toMessages(answer, "I"));
  } catch (error) {
    reportFailure(error);
    return report("mismatches");
  }
  if (isDeepStrictEqual(answer.rows, actual.rows)) {
    // Some values do not even equal a second decoding of the database's response.
    if (!isDeepStrictEqual(served, expected) && isDeepStrictEqual(decode(response), expected)) report("mismatches");
    return;
  }
  const [left, right] = [answer, actual].map(({ rows }) => rows.map((row) => JSON.stringify(row)).sort());
  if (isDeepStrictEqual(left, right)) return report("reordered");
  if (!(await read.hasRaced(answer))) return report("mismatches");
  counts.raced++;
  if (read.hasOlderSync) report("stale");
}

module.exports = { TRANSIENT_ERROR, verify };
