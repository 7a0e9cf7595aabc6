// Classifies SQL text by its possible effects.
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
// Keywords and types that can precede a parenthesis, then built-in functions without side effects.
const HARMLESS = new Set(
  `all and any array as between by case cast char conflict decimal distinct else escape except exists filter from
  group having ilike in intersect join lateral like limit materialized not numeric offset on or over returning row
  select set some then timestamp union using values varchar varying when where zone
  abs array_agg array_length array_position array_to_json array_to_string ascii avg bool_and bool_or btrim cardinality
  ceil ceiling char_length chr coalesce concat concat_ws count cume_dist date date_add date_part date_subtract
  date_trunc dense_rank encode every exp extract first_value floor format generate_series greatest initcap json_agg
  json_build_array json_build_object json_extract_path json_extract_path_text json_object_agg json_to_tsvector
  jsonb_agg jsonb_array_elements jsonb_array_elements_text jsonb_array_length jsonb_build_array jsonb_build_object
  jsonb_extract_path jsonb_extract_path_text jsonb_object_agg jsonb_path_exists jsonb_path_query
  jsonb_path_query_first jsonb_to_tsvector jsonb_typeof lag last_value lead least left length ln log lower lpad ltrim
  make_interval make_timestamptz max md5 min mod now nth_value ntile nullif overlaps percent_rank percentile_cont
  phraseto_tsquery plainto_tsquery position power quote_literal quote_nullable random rank regexp_replace replace
  reverse right round row_number row_to_json rpad rtrim setweight sign split_part sqrt starts_with statement_timestamp
  stddev_pop stddev_samp string_agg string_to_array strpos substr substring sum timezone to_char to_date to_json
  to_jsonb to_number to_timestamp to_tsquery to_tsvector trim trunc ts_headline ts_rank ts_rank_cd unnest upper
  var_pop var_samp websearch_to_tsquery`.split(
    /\s+/,
  ),
);

/**
 * The shortened text as lowercase tokens between spaces, with one character for each literal and quoted name.
 * @param {string} text
 */
function outline(text) {
  return Array.from(shorten(text).matchAll(TOKEN), symbolOf).filter(Boolean).join(" ");
}

/** @param {string} text */
function classify(text) {
  return text.length > MAX_CHARS ? classifyOpaque(text) : classifyAll(text);
}

/** @param {string} text */
function classifyOpaque(text) {
  return new RegExp(`(^|;)\\s*(${DDL})\\b`, "i").test(unquoted(text)) ? Effect.DDL : Effect.UNKNOWN;
}

const classifyAll = remember((text) => {
  if (NESTED_COMMENT.test(text)) return classifyOpaque(text);
  const parts = outline(text).replace(/ ;$/, "").split(";");
  return parts.map((part) => classifyOne(part.trim())).reduce((a, b) => Math.max(Effect.UNKNOWN, a, b));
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
  const withoutColumnLists = words.replace(/ (into (\S+ \. )?|as |recursive )\S+ \(/g, " (");
  const calls = [...withoutColumnLists.matchAll(/ ((?:\. )?[\w"\x80-\uffff]\S*)(?= \()/g)];
  if (!calls.every((call) => HARMLESS.has(call[1]))) return Effect.UNKNOWN;
  return /\b(insert|update|delete|into|for (key )?share)\b/.test(words) ? Effect.WRITE : Effect.READ;
}

// Programs written against the first release import the last two from here.
module.exports = { Effect, MAX_CHARS, classify, parameterize, redact };
