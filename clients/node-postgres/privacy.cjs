// Finds the literals that may be a user's data, by the rule of the server's literals.rs.
const { TOKEN, symbolOf } = require("./lexer.cjs");

const MAX_PUBLIC_DIGITS = 3;
const UNITS = "1024 1048576 1073741824 1440 3600 86400 604800 60000 3600000 86400000 365.25 3959 6371 6371000";
// An operand inside more signs, casts and brackets counts as compared.
const MAX_WRAPPERS = 16;
const TAKES_NAME = /^(?:\w*to_ts(?:query|vector)|ts_headline|date_trunc|date_part|extract)$/;
const TAKES_LENGTH = "bit char character varchar varying";
const COMPARISONS = "= < > <= >= <> != between in";
const BEFORE_OPERAND = "( [ , select distinct where on having by case when then else and or not";
const PUNCTUATION = /^[eE]?'[\t-\r -/:-@[-`{-~]*'$/;
const WORD = /^'[a-z_]+'$/;
const UNIT = "[+-]?\\d{1,3} (?:microsecond|millisecond|second|sec|minute|min|hour|day|week|month|mon|year)s?";
const INTERVAL = new RegExp(`^'(?:[+-]?\\d{1,3}|${UNIT}(?: ${UNIT})*)'$`, "i");
// The patterns of to_char() and its relatives.
const FORMAT_PATTERN =
  /"[tz]"|month|mon|m[mis]|hh24|hh12|hh|[su]s|yyyy|yy|iyyy|i[wd]|ddd|dd|day|dy|d|ww|w|q|[ap]m|tz[hm]?|of|[ft]m|ff[36]|[gl09 /:.,-]/gi;
const UTC = /^'(?:utc|gmt)'$/i;

/**
 * @typedef {object} Bracket The innermost bracket around a token.
 * @property {number} open Its index, or -1.
 * @property {string} owner The symbol before it, `in` for any list or row of a list, or `select` for a subquery.
 * @property {number} commas
 * @property {boolean} [awaitsUpperBound]
 */

/** @type {(words: string, symbol: string) => boolean} */
const isIn = (words, symbol) => words.split(" ").includes(symbol);

/** The context of each token of a statement. */
class Outline {
  /** @type {string[]} With `=` for the words of a comparison that also have other uses. */
  #symbols = [];
  /** @type {Bracket[]} */
  #brackets = [];
  /** For an opening bracket, the index after its closing one. */
  #ends;

  /** @param {string[]} symbols */
  constructor(symbols) {
    this.#ends = symbols.map(() => symbols.length);
    /** @type {Bracket[]} */
    const stack = [{ open: -1, owner: "", commas: 0 }];
    for (const [index, symbol] of symbols.entries()) {
      const [current, last] = [stack[stack.length - 1], symbols[index - 1]];
      let isComparison = isIn("symmetric asymmetric", symbol) || (last === "distinct" && symbol === "from");
      this.#brackets.push({ ...current });
      if (isIn("( [", symbol)) {
        const isList = isIn("array values", last) || (current.owner === "in" && isIn("( [ ,", last));
        stack.push({ open: index, owner: isList ? "in" : last, commas: 0 });
      } else if (isIn(") ]", symbol) && current.open >= 0) {
        this.#ends[current.open] = index + 1;
        stack.pop();
      } else if (symbol === ",") current.commas++;
      else if (isIn("select values", symbol) && last !== ".") current.owner = symbol === "values" ? "in" : symbol;
      else if (symbol === "between" || (symbol === "and" && current.awaitsUpperBound)) {
        [current.awaitsUpperBound, isComparison] = [symbol === "between", true];
      }
      this.#symbols.push(isComparison ? "=" : symbol);
    }
  }

  /** @type {(index: number, text: string) => boolean} */
  isPrivate(index, text) {
    if (this.#symbols[index] === "'") return !this.#isPublicString(index, text);
    return this.#symbols[index] === "0" && !this.#isPublicNumber(index, text);
  }

  /** @type {(index: number, text: string) => boolean} */
  #isPublicString(index, text) {
    const [last, next, { owner, commas }] = [this.#symbols[index - 1], this.#symbols[index + 1], this.#brackets[index]];
    const isKey = isIn("json_build_object jsonb_build_object", owner) && commas % 2 === 0 && isIn("( ,", last);
    if (isKey || isIn("-> ->> #> #>> ?", last)) return text.replace(/\D/g, "").length <= MAX_PUBLIC_DIGITS;
    const isArgument = isIn(", from", next) && last === "(" && TAKES_NAME.test(owner);
    const isName = isArgument || (next === "::" && this.#symbols[index + 2] === "regconfig");
    return (isName && WORD.test(text)) || PUNCTUATION.test(text) || this.#isConstant(index, text);
  }

  /**
   * Whether a string is a short interval that is not compared, a format, or the time zone UTC.
   * @type {(index: number, text: string) => boolean}
   */
  #isConstant(index, text) {
    const [symbols, last, { owner, commas }] = [this.#symbols, this.#symbols[index - 1], this.#brackets[index]];
    const isInterval = last === "interval" || (symbols[index + 1] === "::" && symbols[index + 2] === "interval");
    const hasFewDigits = text.replace(/\D/g, "").length <= MAX_PUBLIC_DIGITS;
    const takesFormat = isIn("to_char to_date to_timestamp", owner) && commas === 1 && last === ",";
    return (
      (isInterval && hasFewDigits && INTERVAL.test(text) && !this.#isCompared(index)) ||
      (takesFormat && text.replace(FORMAT_PATTERN, "") === "''") ||
      ((last === "zone" || isIn("timezone date_trunc", owner)) && UTC.test(text))
    );
  }

  /** @type {(index: number, text: string) => boolean} */
  #isPublicNumber(index, text) {
    const symbols = this.#symbols;
    // As in the `1=1` of ORMs.
    const facesNumber = [-1, 1].some((it) => isIn(COMPARISONS, symbols[index + it]) && symbols[index + 2 * it] === "0");
    return (
      isIn("0 0.0", text) ||
      (text.length === 1 && facesNumber) ||
      (isIn(TAKES_LENGTH, this.#brackets[index].owner) && text.length <= MAX_PUBLIC_DIGITS + 1) ||
      (isShort(text) && !this.#isCompared(index))
    );
  }

  /**
   * Whether a number is listed, begins the right side of a comparison, or is its whole left side.
   * @param {number} index
   */
  #isCompared(index) {
    for (let [start, end, step] = [index, index + 1, 0]; step < MAX_WRAPPERS; step++) {
      const [last, next, { open, owner }] = [this.#symbols[start - 1], this.#symbols[end], this.#brackets[start]];
      const [starts, ends] = owner === "select" ? ["select", ")"] : ["( ,", ") , as"];
      if (isIn(`${COMPARISONS} limit offset`, last) || owner === "in") break;
      if (isIn("+ - cast row interval", last)) start--;
      else if (isIn(":: .", next)) end += 2;
      else if (isIn("precision varying", next)) end++;
      else if (next === "(") end = this.#ends[end];
      else if (isIn(starts, last) && isIn(ends, next) && open >= 0) [start, end] = [open, this.#ends[open]];
      else {
        const isLeft = isIn(`${COMPARISONS} is not like ilike`, next) && isIn(BEFORE_OPERAND, last);
        return isLeft || (isIn("case when", last) && isIn("when then", next));
      }
    }
    return true;
  }
}

/**
 * Whether it is a decimal with few digits, one digit followed by zeros, or one of UNITS.
 * @param {string} number
 */
function isShort(number) {
  const [, whole, fraction = "", exponent = ""] =
    /^(\d*)(?:(\.\d*[1-9])0*|\.0*)?(?:e(.*))?$/i.exec(number.replaceAll("_", "")) ?? [];
  if (whole === undefined) return false;
  const digits = (whole + fraction.slice(1)).replace(/^0+/, "");
  if (/^\d0*$/.test(digits)) return exponent.length <= MAX_PUBLIC_DIGITS;
  return !exponent && (digits.length <= MAX_PUBLIC_DIGITS || isIn(UNITS, whole + fraction));
}

/**
 * Whether a parameterized text has a string or number that may be a value.
 * @param {string} text
 */
function hasPrivateLiterals(text) {
  const tokens = [...text.matchAll(TOKEN)].filter((token) => !token.groups?.space);
  const outline = new Outline(tokens.map(symbolOf));
  return tokens.some((token, index) => outline.isPrivate(index, token[0]));
}

module.exports = { hasPrivateLiterals };
