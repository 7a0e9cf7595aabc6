// Removes comments before any lookup by text, because a tracer gives each statement a different one.
const { QUOTED } = require("./lexer.cjs");
const { remember } = require("./memo.cjs");
const { MAX_CHARS } = require("./sql.cjs");

// Stands for any nested comment, whose statement the hook does not analyze.
const NESTED = "/*/**/*/";
const [QUOTES, QUOTE, MARKS] = [new RegExp(QUOTED, "gs"), new RegExp(QUOTED, "ys"), /\/\*|\*\//g];

/** `quote` is the start of the string or quoted name inside which the code ends. `trimmed` keeps its hash. */
const scan = remember((code) => ({
  quote: [...`${code} `.matchAll(QUOTES)].find((it) => it.index + it[0].length > code.length)?.index,
  trimmed: trim(code),
}));

/**
 * Stops at an invalid comment. The code between comments is scanned only once.
 * @param {string} text
 */
function stripComments(text) {
  if (text.length > MAX_CHARS) return text;
  let [block, line, stripped, position] = [find(text, "/*", 0), find(text, "--", 0), "", 0];
  for (let start; (start = Math.min(block, line)) < text.length;) {
    const code = text.slice(position, start);
    const { quote, trimmed } = scan(code);
    if (quote === undefined) {
      const { end, blank } = start === block ? blockEnd(text, start) : lineEnd(text, start);
      if (end === start || text.slice(start, end).includes("\0")) break;
      if (!position && end === text.length && blank !== NESTED) return trimmed;
      [stripped, position] = [stripped + code + blank, end];
    } else {
      QUOTE.lastIndex = position + quote;
      if (!QUOTE.test(text)) break;
      [stripped, position] = [stripped + text.slice(position, QUOTE.lastIndex), QUOTE.lastIndex];
    }
    if (block < position) block = find(text, "/*", position);
    if (line < position) line = find(text, "--", position);
  }
  return position ? trim(stripped + text.slice(position)) : text;
}

/** @type {(text: string) => string} For PostgreSQL, the other spaces of `String.trim` can be part of a name. */
function trim(text) {
  let [start, end] = [0, text.length];
  while (text[start] === " ") start++;
  while (text[end - 1] === " ") end--;
  return text.slice(start, end);
}

/** @type {(text: string, mark: string, start: number) => number} The length of the text if there is no mark. */
function find(text, mark, start) {
  const index = text.indexOf(mark, start);
  return index < 0 ? text.length : index;
}

/** @typedef {(text: string, start: number) => {end: number, blank: string}} FindEnd Also returns the replacement. */

/** @type {FindEnd} */
function lineEnd(text, start) {
  return { end: Math.min(find(text, "\n", start), find(text, "\r", start)), blank: "" };
}

/** @type {FindEnd} An unterminated comment ends at its start. */
function blockEnd(text, start) {
  MARKS.lastIndex = start + 2;
  for (let depth = 1, blank = " "; MARKS.test(text); blank = NESTED) {
    depth += text[MARKS.lastIndex - 1] === "*" ? 1 : -1;
    if (!depth) return { end: MARKS.lastIndex, blank };
  }
  return { end: start, blank: "" };
}

module.exports = { stripComments };
