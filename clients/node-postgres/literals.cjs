// Removes values from SQL text, for recordings, reports and logs.
const { FRESH, TOKEN, shorten, symbolOf } = require("./lexer.cjs");
const { remember } = require("./memo.cjs");
const { hasPrivateLiterals } = require("./privacy.cjs");

// These match the end of the symbols before a token, of which they need this many.
const CONTEXT = 8;
const LEFT_SIDE = /(?:(?<![0'])|(?<= [-#]>>? .))/.source;
const COMPARED = LEFT_SIDE + / (?:[<>=]|[<>!]=|<>|i?like|between(?: (?:- )?[0'$]\d*(?: :: \S+)? and)?)/.source;
const BEFORE_NUMBER = new RegExp(`(?: limit| offset|${COMPARED})(?: -)?$`);
const BEFORE_STRING = new RegExp(`(?: limit| offset| (?:any|all) \\(|${COMPARED})$`);
// An operand of anything else is no argument for gcache.
const AFTER_ARGUMENT = /^(?:[a-z),;]|::|$)/;
const NUMBER = /^\d+(\.\d+)?$/;

/**
 * The tokens besides spaces, and their symbols, followed by two empty ones.
 * @param {string} text
 */
function split(text) {
  const tokens = [...text.matchAll(TOKEN)].filter((token) => !token.groups?.space);
  return { tokens, symbols: [...tokens.map(symbolOf), "", ""] };
}

/** @type {(symbols: string[], index: number) => string} */
const contextOf = (symbols, index) => ["", ...symbols.slice(Math.max(index - CONTEXT, 0), index)].join(" ");

/**
 * Drops comments, shortens lists, and replaces the literals that gcache treats as arguments.
 *
 * A compared number becomes 0 or 0.0, because `gcache group init` must know that the application sends a literal.
 * @param {string} text
 */
function parameterize(text) {
  return parameterizeShort(shorten(text));
}

const parameterizeShort = remember((text) => {
  const [{ tokens, symbols }, numbers] = [split(text), new Map()];
  /** @type {string[]} */
  const parts = [];
  let end = 0;
  for (const [index, token] of tokens.entries()) {
    let [part, gap] = [token[0], token.index > end ? " " : ""];
    end = token.index + part.length;
    if (["0", "'"].includes(symbols[index]) && AFTER_ARGUMENT.test(symbols[index + 1])) {
      const [before, number] = [contextOf(symbols, index), NUMBER.exec(part)];
      if (part[0] === "'" && BEFORE_STRING.test(before)) part = FRESH;
      else if (number && BEFORE_NUMBER.test(before)) {
        if (before.endsWith("-")) gap = String(parts.pop()).slice(0, -1);
        part = / (limit|offset)$/.test(before) ? FRESH : number[1] ? "0.0" : "0";
      }
    }
    if (/^\$\d+$/.test(part)) {
      const key = part === FRESH ? index : part;
      if (!numbers.has(key)) numbers.set(key, numbers.size + 1);
      part = `$${numbers.get(key)}`;
    }
    // As in `LIKE'a'AND`.
    if (!gap && /\w[\w$]/.test(`${parts.at(-1)?.at(-1) ?? ""}${part[0]}`)) gap = " ";
    parts.push(part === ";" ? "" : gap + part);
  }
  return parts.join("").trim();
});

/**
 * Drops comments and every literal, and shortens lists.
 * @param {string} text
 */
function redact(text) {
  return Array.from(shorten(text).matchAll(TOKEN), ({ 0: token, groups = {} }) => {
    return groups.space ? " " : groups.string || groups.number || token === FRESH ? "?" : token;
  }).join("");
}

/** The reported SQL of a statement that is not recorded. */
const masked = remember((text) => redact(parameterize(text)));

module.exports = { hasPrivateLiterals, masked, parameterize, redact };
