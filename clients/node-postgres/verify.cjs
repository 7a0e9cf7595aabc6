// Compares gcache's answer with the database's response.
const { isDeepStrictEqual } = require("./builtins.cjs").util;
const { redact } = require("./literals.cjs");
const { counts, reportFailure, warnOnce } = require("./report.cjs");
const { contents, toMessages } = require("./results.cjs");

/** @import { Answer, Gcache, Statement } from "./client.cjs" */
/** @import { Message } from "./internals.cjs" */

// SQLSTATE classes that say nothing about a result, such as that of a timeout.
const TRANSIENT_ERROR = /^(08|40|53|55|57)/;

/**
 * @param {Gcache} gcache
 * @param {{statement: Statement, answer: Answer, hasSharedToken: boolean}} read
 * @param {Message[]} response
 * @param {(messages: Message[]) => unknown} decode With the query's row mode and type parsers.
 */
async function verify(gcache, { statement, answer, hasSharedToken }, response, decode) {
  /** @param {"mismatches" | "reordered" | "stale"} counter */
  const report = (counter) => {
    counts[counter]++;
    warnOnce(`gcache differs from the database (${counter}): ${redact(statement.text)}`);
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
  // A commit between the two reads also changes gcache's answer, or at least invalidates it.
  const { answer: again } = await gcache.query(statement, "now");
  if (!again || (again.isHit && isDeepStrictEqual(again.rows, answer.rows))) return report("mismatches");
  counts.raced++;
  if (hasSharedToken) report("stale");
}

module.exports = { TRANSIENT_ERROR, verify };
