// Classifies SQL text by its possible effects, and removes values from it.

const MAX_CHARS = 65536;
const MAX_REMEMBERED = 2048;

/** Each level may also have the effects of those before it. */
const Effect = {
  NONE: 0, // Transaction control.
  READ: 1,
  WRITE: 2, // Changes or locks rows.
  UNKNOWN: 3, // May take advisory locks, or commit.
  DDL: 4,
};

const PATTERNS = [
  /(?<space>(?:[ \t-\r]|--[^\r\n]*|\/\*.*?(?:\*\/|$))+)/,
  /(?<string>[eE]'(?:[^'\\]|\\.|'')*'?|(?:'[^']*'?)+|(?<tag>\$(?!\d)[\w\x80-\uffff]*\$).*?(?:\k<tag>|$))/,
  /(?<name>(?:"[^"]*"?)+)/,
  /(?<number>\.?\d[\w.]*)/,
  /[\w$\x80-\uffff]+|::|(?:-(?!-)|[<>=!~@#&|]){0,3}[<>=]|./,
];
const TOKEN = new RegExp(PATTERNS.map((pattern) => pattern.source).join("|"), "gs");
const NESTED_COMMENT = /\/\*(?:(?!\*\/).)*\/\*/s;
const DDL = "create|alter|drop|truncate|grant|revoke|reassign|refresh|import|do";
const CONTROL =
  /^(begin|start|commit|end|rollback|abort)( work| transaction| isolation level read committed| read only| ,)*$/;
// Keywords and types that can precede a parenthesis, then built-in functions without side effects.
const HARMLESS = new Set(
  `all and any array as between by case cast char conflict decimal distinct else escape except exists filter from
  group having ilike in intersect join lateral like limit materialized not numeric offset on or over returning row
  select set some then timestamp union using values varchar varying when where zone
  abs array_agg array_length array_position array_to_json array_to_string ascii avg bool_and bool_or btrim cardinality
  ceil ceiling char_length chr coalesce concat concat_ws count cume_dist date date_part date_trunc dense_rank encode
  every exp extract first_value floor format generate_series greatest initcap json_agg json_build_array
  json_build_object json_extract_path json_extract_path_text json_object_agg jsonb_agg jsonb_array_elements
  jsonb_array_elements_text jsonb_array_length jsonb_build_array jsonb_build_object jsonb_extract_path
  jsonb_extract_path_text jsonb_object_agg jsonb_path_exists jsonb_path_query jsonb_path_query_first jsonb_typeof lag
  last_value lead least left length ln log lower lpad ltrim make_interval max md5 min mod now nth_value ntile nullif
  percent_rank percentile_cont phraseto_tsquery plainto_tsquery position power random rank regexp_replace replace
  reverse right round row_number row_to_json rpad rtrim setweight sign split_part sqrt starts_with statement_timestamp
  stddev_pop stddev_samp string_agg string_to_array strpos substr substring sum timezone to_char to_json to_jsonb
  to_tsquery to_tsvector trim trunc ts_headline ts_rank ts_rank_cd unnest upper var_pop var_samp websearch_to_tsquery`.split(
    /\s+/,
  ),
);
// In an outline: a string, or a number that is compared or listed, except in the `1=0` of ORMs.
const LITERAL = /'|(?<!0) (?:[<>=!]+|between(?: -)?(?: \S+ and)?|(?:in \(|array \[)(?:(?: -)? \S+ ,)*)(?: -)? 0/;
const COMPARISONS = new Set("= <> != < <= > >= like ilike".split(" "));

/** @type {Map<string, number>} */
const effects = new Map();

/** @param {RegExpMatchArray} token */
function symbolOf({ 0: text, groups = {} }) {
  return groups.space ? "" : groups.string ? "'" : groups.name ? '"' : groups.number ? "0" : text.toLowerCase();
}

/**
 * The lowercase tokens, separated by spaces, with one character for each literal and quoted name.
 * @param {string} text
 */
function outline(text) {
  return Array.from(text.matchAll(TOKEN), symbolOf).filter(Boolean).join(" ");
}

/** @param {string} text */
function classify(text) {
  if (text.length > MAX_CHARS || NESTED_COMMENT.test(text)) {
    return new RegExp(`(^|;)\\s*(${DDL})\\b`, "i").test(unquoted(text)) ? Effect.DDL : Effect.UNKNOWN;
  }
  let effect = effects.get(text);
  if (effect === undefined) {
    const parts = outline(text).replace(/ ;$/, "").split(";");
    effect = parts.map((part) => classifyOne(part.trim())).reduce((a, b) => Math.max(Effect.UNKNOWN, a, b));
    if (effects.size >= MAX_REMEMBERED) effects.clear();
    effects.set(text, effect);
  }
  return effect;
}

/**
 * Drops strings, quoted names and nested comments, faster than an outline.
 * @param {string} text
 */
function unquoted(text) {
  const quoted =
    /\/\*|--[^\r\n]*|"[^"]*"?|'[^']*'?|(?<![\w$])(?:[eE]'(?:[^'\\]+|\\.|'')*'?|(\$(?!\d)\w*\$).*?(?:\1|$))/gs;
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
  const withoutColumnLists = words.replace(/ (into (\S+ \. )?|as |recursive )\S+ \(/g, " (");
  const calls = [...withoutColumnLists.matchAll(/ ((?:\. )?[\w"\x80-\uffff]\S*)(?= \()/g)];
  if (!calls.every((call) => HARMLESS.has(call[1]))) return Effect.UNKNOWN;
  return /\b(insert|update|delete|into|for (key )?share)\b/.test(words) ? Effect.WRITE : Effect.READ;
}

/**
 * Drops comments, and turns the literals that gcache treats as arguments into parameters.
 * @param {string} text
 */
function parameterize(text) {
  let number = Math.max(0, ...Array.from(outline(text).matchAll(/ \$(\d+)/g), (match) => Number(match[1])));
  let [result, before, last, isList] = ["", "", "", false];
  for (const token of text.matchAll(TOKEN)) {
    const symbol = symbolOf(token);
    if (!symbol || symbol === ";") {
      result += " ";
      continue;
    }
    const isValue = /^(\d+$|')/.test(token[0]);
    const isCompared = COMPARISONS.has(last) && before !== "0" && before !== "'";
    const isArgument = isList || isCompared || last === "limit" || last === "offset";
    if (isArgument && symbol === "-" && /^-\d+(?![\w.])/.test(text.slice(token.index))) continue;
    result += isValue && isArgument ? `${/\w/.test(result.slice(-1)) ? " " : ""}$${++number}` : token[0];
    isList = (last === "in" && symbol === "(") || (isList && (isValue || ",$".includes(symbol[0])));
    [before, last] = [last, symbol];
  }
  return result.trim();
}

/** @param {string} text */
function hasLiterals(text) {
  return LITERAL.test(outline(text));
}

/**
 * Drops comments and every literal.
 * @param {string} text
 */
function redact(text) {
  return Array.from(text.matchAll(TOKEN), ({ 0: token, groups = {} }) => {
    return groups.space ? " " : groups.string || groups.number ? "?" : token;
  }).join("");
}

module.exports = { Effect, MAX_CHARS, MAX_REMEMBERED, classify, hasLiterals, parameterize, redact };
