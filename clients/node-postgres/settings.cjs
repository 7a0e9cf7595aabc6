// Compares the settings of a database session with those of gcache's sessions.
const { crypto } = require("./builtins.cjs");
const { warnOnce } = require("./report.cjs");

const REQUIRED = {
  role: "none",
  default_transaction_isolation: "read committed",
  standard_conforming_strings: "on",
  client_encoding: "UTF8",
};
const SYNONYMS = new Map([["Etc/UTC", "UTC"]]);
const TIMEOUTS = ["idle_session_timeout", "idle_in_transaction_session_timeout", "statement_timeout"];
const SELECT_TIMEOUTS = `SELECT ${TIMEOUTS.map((name) => `current_setting('${name}') AS ${name}`)}`;
/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };
const MAX_CUSTOM_NAMES = 64;
const NAME = /^[\w$.\x80-\uffff]+$/;
const SET = /set\s+(?:session\s+|local\s+)?([\w$"]+\.[\w$".]+)\s*(?:=|to\b)/gi;
// A call whose effect may outlast its transaction.
const SET_CONFIG =
  /set_config"?\s*\((?!(?:[^()]|\([^()]*\)){0,256},\s*true\s*\))(?:\s*(?:e?'([^']*)'|\$(\d+))(?:::\w+)?\s*,)?/gi;
// Stands for a name that the text does not show.
const COMPUTED = "gcache.computed";

/** A reply to GCACHE.SESSION. */
class Expected {
  /** @type {Map<string, string>} The last value of each setting that matched, which saves its digest. */
  #matched = new Map();
  /** @type {{since: number, identities: Map<string, Record<string, string>>}} */
  #identities = { since: -Infinity, identities: new Map() };

  /**
   * @param {string} reply
   * @param {Record<string, any>} fields
   */
  constructor(reply, fields) {
    const { max_staleness_ms, database_oid, server_started_us, schemas, settings, comparison } = fields;
    this.reply = reply;
    this.maxStalenessMs = Number(max_staleness_ms);
    this.maxWaitMs = Number(fields.max_wait_ms);
    this.ttlMs = Number(fields.ttl_ms);
    this.maxArgumentBytes = Number(fields.max_argument_bytes);
    // The start time identifies the server, even among copies that share a system identifier.
    this.facts = { database_oid, server_started_us, schemas };
    /** @type {Record<string, string>} */
    this.fixed = { ...REQUIRED, ...settings };
    // Each read names its own.
    delete this.fixed.TimeZone;
    /** @type {{role: string, digests: Record<string, string[]>, ignored_prefixes: string[]}} */
    this.comparison = comparison;
    this.listed = [...new Set([...TIMEOUTS, ...Object.keys({ ...this.fixed, ...comparison.digests })])];
    if (!this.listed.every((name) => NAME.test(name))) throw new Error("invalid setting name");
  }

  /**
   * Whether gcache takes these arguments.
   * @param {import("./client.cjs").Statement} statement
   */
  accepts({ bytes }) {
    return bytes <= this.maxArgumentBytes;
  }

  /**
   * The identities that this process's checks have looked up, and since when. They expire together.
   * @param {number} now
   */
  identities(now) {
    if (now > this.#identities.since + this.maxStalenessMs) this.#identities = { since: now, identities: new Map() };
    return this.#identities;
  }

  /** @param {Set<string>} custom */
  #names(custom) {
    const { digests, ignored_prefixes } = this.comparison;
    const unlisted = [...custom].filter(
      (name) => !digests[name] && !ignored_prefixes.some((it) => name.startsWith(it)),
    );
    return [...this.listed, ...unlisted];
  }

  /**
   * Reads by name, because pg_settings is slow and hides the settings of a library that is not loaded yet.
   * @param {Set<string>} custom
   */
  column(custom) {
    return `array_to_json(ARRAY(SELECT current_setting(unnest('{${this.#names(custom)}}'::text[]), true))) AS settings`;
  }

  /**
   * Returns a cause for each setting that differs, and the session's timeouts.
   * @param {Set<string>} custom
   * @param {string} settings The value of `column`.
   */
  compare(custom, settings) {
    /** @type {(string | null)[]} */
    const values = JSON.parse(settings);
    const differences = this.#names(custom).flatMap((name, index) => {
      return index < TIMEOUTS.length ? [] : this.#difference(name, values[index] ?? "");
    });
    if (custom.size > MAX_CUSTOM_NAMES) differences.push(["custom-settings", String(MAX_CUSTOM_NAMES)]);
    if (custom.has(COMPUTED)) differences.push(["computed-setting"]);
    return { differences, limits: timeouts(values.slice(0, TIMEOUTS.length).map(String)) };
  }

  /**
   * @param {string} name
   * @param {string} value
   */
  #difference(name, value) {
    const [wanted, digests] = [this.fixed[name], this.comparison.digests[name]];
    if ((SYNONYMS.get(value) ?? value) === wanted) return [];
    if (wanted !== undefined) return [name === "role" ? ["set-role"] : ["fixed-setting", name, wanted]];
    if (value === (digests ? this.#matched.get(name) : "")) return [];
    if (digests?.includes(crypto.createHash("sha256").update(value).digest("hex").slice(0, 16))) {
      this.#matched.set(name, value);
      return [];
    }
    // The value can be private, such as a tenant or an API key.
    return [["setting", name, this.comparison.role.replaceAll('"', '""')]];
  }
}

/**
 * Null if gcache has not read its database settings, or is too old for this hook.
 * @param {string} reply
 */
function parseSession(reply) {
  const fields = JSON.parse(reply);
  if (fields.comparison && fields.features?.includes("sync")) return new Expected(reply, fields);
  warnOnce("gcache is bypassed until it reports its settings: upgrade it, and run `gcache cluster finalize`");
  return null;
}

/**
 * Converts the values of TIMEOUTS to milliseconds.
 * @param {string[]} values
 */
function timeouts(values) {
  const toMs = (/** @type {string} */ value) => parseInt(value) * UNIT_MS[value.replace(/\d+/, "")] || Infinity;
  const [idle, idleInTransaction, statement] = values.map(toMs);
  return { idle, idleInTransaction, statement };
}

/**
 * The dotted names that a statement may set. PostgreSQL has no way to list them.
 * @param {string} text
 * @param {unknown} values
 */
function customNames(text, values) {
  const called = Array.from(text.matchAll(SET_CONFIG), ([, literal, number]) => {
    return String(literal ?? Object(values)[Number(number) - 1] ?? COMPUTED);
  });
  return valid([...called, ...Array.from(text.matchAll(SET), ([, name]) => name)]);
}

/**
 * The dotted names in a connection's `options` parameter.
 * @param {string} options
 */
function optionNames(options) {
  return valid(Array.from(options.matchAll(/(?:^|\s)(?:-c|--)?([^\s=]+)=/g), (it) => it[1].replaceAll("-", "_")));
}

/** @type {(timeZone: string) => string} Empty for UTC. */
const zoneOf = (timeZone) => ((SYNONYMS.get(timeZone) ?? timeZone) === "UTC" ? "" : timeZone);

/** @param {string[]} names */
function valid(names) {
  return names.map((name) => name.replaceAll('"', "").toLowerCase()).filter((it) => it.includes(".") && NAME.test(it));
}

module.exports = { Expected, MAX_CUSTOM_NAMES, SELECT_TIMEOUTS, customNames, optionNames, parseSession, timeouts, zoneOf };
