// Derives a result's tags from a reply to GCACHE.RECIPE.
const { zlib } = require("./builtins.cjs");

/**
 * @typedef {{type: keyof typeof CANONICAL, array: boolean, values: (number | string)[]}} Column
 * @typedef {{statement?: string, dependencies?: {seed: number, bulk: number, columns: Column[]}[]}} Recipe
 */

// gcache ignores longer keys. Beyond this many, checking the tags would cost more than a hit saves.
const MAX_VALUES_BYTES = 400;
const MAX_KEYS = 256;
// The spellings that equal the change stream's. Any other value makes the result depend on the whole table.
const CANONICAL = {
  integer: /^(0|-?[1-9]\d*)$/,
  uuid: /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/,
  date: /^\d{4}-\d\d-\d\d$/,
  text: /^/,
};
const COMPACT_UUID = /^(\w{8})(\w{4})(\w{4})(\w{4})(\w{12})$/;
const SIMPLE_ARRAY = /^\{(?:("?)[\w.@-]+\1(?:,(?!\})|(?=\})))+\}$/;
const RELATIVE_DATE = /(?<![a-z])(now|today|tomorrow|yesterday)(?![a-z])/i;

/**
 * Null if the result must not be stored.
 * @param {Recipe} recipe
 * @param {(string | null)[]} values
 */
function tagsOf({ dependencies }, values) {
  if (!dependencies || RELATIVE_DATE.test(values.join(" ").replace(/[\\"]/g, ""))) return null;
  return dependencies.flatMap(({ seed, bulk, columns }) => {
    let texts = [""];
    for (const parts of columns.map((it) => partsOf(it, values))) {
      texts = texts.length * parts.length > MAX_KEYS ? [] : texts.flatMap((text) => parts.map((part) => text + part));
    }
    const keys = texts.map((it) => Buffer.from(it));
    const isNarrow = keys.length && keys.every((it) => it.length <= MAX_VALUES_BYTES);
    return [bulk, ...(isNarrow ? keys.map((it) => zlib.crc32(it, seed)) : [seed])];
  });
}

/**
 * The column's parts of the keys, or none if one is unknown.
 * @param {Column} column
 * @param {(string | null)[]} values
 */
function partsOf(column, values) {
  const given = column.values.map((it) => (typeof it === "string" ? it : values[it]));
  let texts = given.filter((it) => it !== null);
  if (texts.length < given.length) return [];
  if (column.array) texts = SIMPLE_ARRAY.test(texts[0]) ? texts[0].slice(1, -1).replaceAll('"', "").split(",") : [];
  if (column.type === "uuid") texts = texts.map((it) => it.replace(COMPACT_UUID, "$1-$2-$3-$4-$5"));
  if (!texts.every((it) => CANONICAL[column.type].test(it))) return [];
  return texts.map((it) => `/${it.replaceAll("~", "~0").replaceAll("/", "~1")}`);
}

module.exports = { tagsOf };
