// Splits SQL text into tokens, and shortens its lists.

// A parameter that has no number yet.
const FRESH = "$0";

const PATTERNS = [
  /(?<space>(?:[ \t-\r]|--[^\r\n]*|\/\*.*?(?:\*\/|$))+)/,
  /(?<string>[eE]'(?:[^'\\]|\\.|'')*'?|(?:'[^']*'?)+|(?<tag>\$(?!\d)[\w\x80-\uffff]*\$).*?(?:\k<tag>|$))/,
  /(?<name>(?:"[^"]*"?)+)/,
  /(?<number>\.?\d(?:[eE][+-]\d|[\w.])*)/,
  /[\w$\x80-\uffff]+|::|(?:-(?!-)|[<>=!~@#&|]){0,3}[<>=]|./,
];
const TOKEN = new RegExp(PATTERNS.map((pattern) => pattern.source).join("|"), "gs");
const NESTED_COMMENT = /\/\*(?:(?!\*\/).)*\/\*/s;
const PREFIXED = /[eE]'(?:[^'\\]+|\\.|'')*'?|(\$(?!\d)[\w\x80-\uffff]*\$).*?(?:\1|$)/.source;
const QUOTED = String.raw`/\*|--[^\r\n]*|"[^"]*"?|'[^']*'?|(?<![\w$\x80-\uffff])(?:${PREFIXED})`;
const LITERAL = /(?:'[^']*')+|(?<![\w$])-?\d+(\.\d+)?/g;
// gcache matches lists of other types only at their listed length.
const CAST = "::(?:int[248]?|integer|smallint|bigint|numeric|text|varchar|uuid|date)";
const VALUE = String.raw`(?:\$\d+|(?:'[^']*')+|-?\d+(?:\.\d+)?)(?:${CAST})?`;
const ELEMENT = String.raw`(?:${VALUE}|\(\s*${VALUE}\s*\))`;
const ROW = String.raw`\(\s*${VALUE}(?:\s*,\s*${VALUE})+\s*\)`;
const COLUMN = String.raw`(?:[\w.]|"[^"]*")+`;
const LIST = new RegExp(
  [
    String.raw`/\*.*?(?:\*/|$)|${QUOTED}`,
    String.raw`(?<![\w$])(in\s*\()\s*(${ELEMENT})(?:\s*,\s*${ELEMENT})*\s*\)`,
    String.raw`(\(\s*${COLUMN}(?:\s*,\s*${COLUMN})+\s*\)\s*(?:not\s+)?in\s*\()\s*(${ROW})(?:\s*,\s*${ROW})*\s*\)`,
  ].join("|"),
  "gis",
);

/** @param {RegExpMatchArray} token */
function symbolOf({ 0: text, groups = {} }) {
  return groups.space ? "" : groups.string ? "'" : groups.name ? '"' : groups.number ? "0" : text.toLowerCase();
}

/**
 * Reduces each list of values to its first element, without its value. Ends before a nested comment.
 * @param {string} text
 */
function shorten(text) {
  /** @type {(literal: string, fraction?: string) => string} */
  const blank = (literal, fraction) => (literal[0] === "'" ? FRESH : fraction ? "0.0" : "0");
  return text.split(NESTED_COMMENT, 1)[0].replace(LIST, (match, _tag, start, element, rowStart, row) => {
    return start || rowStart ? `${start ?? rowStart}${(element ?? row).replace(LITERAL, blank)})` : match;
  });
}

module.exports = { FRESH, NESTED_COMMENT, QUOTED, TOKEN, shorten, symbolOf };
