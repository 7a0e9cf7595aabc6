// Classifies SQL text by its possible effects.
const { trusts } = require("./extensions.cjs");
const { HARMLESS } = require("./functions.cjs");
const { NESTED_COMMENT, QUOTED, TOKEN, shorten, symbolOf } = require("./lexer.cjs");
const { parameterize, redact } = require("./literals.cjs");
const { remember } = require("./memo.cjs");

const MAX_CHARS = 65536;

/** Each level may also have the effects of those before it. */
const Effect = {
  NONE: 0, // Transaction control.
  READ: 1,
  WRITE: 2, // Changes or locks rows.
  UNKNOWN: 3, // May take advisory locks, or commit.
  DDL: 4,
};

const DDL = "create|alter|drop|truncate|grant|revoke|reassign|refresh|import|do";
const CONTROL =
  /^(begin|start|commit|end|rollback|abort)( work| transaction| isolation level read committed| read only| ,)*$/;

/**
 * The shortened text as lowercase tokens between spaces, with one character for each literal and quoted name.
 * @param {string} text
 */
function outline(text) {
  return Array.from(shorten(text).matchAll(TOKEN), symbolOf).filter(Boolean).join(" ");
}

/** @param {string} text */
function classify(text) {
  if (text.length > MAX_CHARS) return classifyOpaque(text);
  const { effect, calls } = classifyAll(text);
  return calls.length && !trusts(calls) ? Effect.UNKNOWN : effect;
}

/** @param {string} text */
function classifyOpaque(text) {
  return new RegExp(`(^|;)\\s*(${DDL})\\b`, "i").test(unquoted(text)) ? Effect.DDL : Effect.UNKNOWN;
}

/** The effect if `calls`, the functions that the hook does not list, are read-only. */
const classifyAll = remember((text) => {
  if (NESTED_COMMENT.test(text)) return { effect: classifyOpaque(text), calls: [] };
  const parts = outline(text).replace(/ ;$/, "").split(";");
  const effect = parts.map((part) => classifyOne(part.trim())).reduce((a, b) => Math.max(Effect.UNKNOWN, a, b));
  return { effect, calls: effect === Effect.READ || effect === Effect.WRITE ? unlistedCalls(parts[0]) : [] };
});

/**
 * Drops strings, quoted names and nested comments, faster than an outline.
 * @param {string} text
 */
function unquoted(text) {
  const quoted = new RegExp(QUOTED, "gs");
  const marks = /\/\*|\*\//g;
  let [result, position] = ["", 0];
  for (let match; (match = quoted.exec(text)); quoted.lastIndex = position) {
    result += `${text.slice(position, match.index)} `;
    position = marks.lastIndex = quoted.lastIndex;
    for (let mark, depth = Number(match[0] === "/*"); depth && (mark = marks.exec(text)); position = marks.lastIndex) {
      depth += mark[0] === "/*" ? 1 : -1;
    }
  }
  return result + text.slice(position);
}

/** @param {string} words */
function classifyOne(words) {
  if (!words || CONTROL.test(words) || /^(savepoint|release|rollback to) /.test(words)) return Effect.NONE;
  if (new RegExp(`^(?!create temp)(${DDL}) `).test(words)) return Effect.DDL;
  if (/^(re)?set /.test(words)) return Effect.WRITE;
  if (!/^[( ]*(select|with|insert|update|delete) /.test(words)) return Effect.UNKNOWN;
  return /\b(insert|update|delete|into|for (key )?share)\b/.test(words) ? Effect.WRITE : Effect.READ;
}

/** @param {string} words */
function unlistedCalls(words) {
  const withoutColumnLists = words.replace(/ (into (\S+ \. )?|as |recursive )\S+ \(/g, " (");
  const calls = [...withoutColumnLists.matchAll(/ ((?:\. )?[\w"\x80-\uffff]\S*)(?= \()/g)];
  return calls.flatMap(([, call]) => (HARMLESS.has(call) ? [] : call.replace(". ", "")));
}

// Programs written against the first release import the last two from here.
module.exports = { Effect, MAX_CHARS, classify, parameterize, redact };
