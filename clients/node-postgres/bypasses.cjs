// Why a connection bypasses gcache, for the log and the report.
const { EXPLANATIONS } = require("./explanations.cjs");
const { warnOnce } = require("./report.cjs");

/** @import { Expected } from "./settings.cjs" */
/** @typedef {string[]} Cause A name in EXPLANATIONS, and its arguments. */

// Captures the first schema.
const SET_PATH = /^\s*set\s+search_path\s*(?:=|to\b)\s*(?!default\b)['"]?(\w+)[\w\s'",$-]*;?$/i;
const MAX_SET_PATH_CHARS = 512;

/**
 * The causes in a session check, apart from settings. Another server or database explains all other differences.
 * @param {Record<string, string>} row
 * @param {Expected} expected
 * @param {readonly string[]} roles
 * @returns {Cause[]}
 */
function causesOfCheck(row, { facts }, roles) {
  if (row.replica !== "f") return [["replica"]];
  if (row.server_started_us !== String(facts.server_started_us)) return [["server"]];
  if (row.database_oid !== String(facts.database_oid)) return [["database"]];
  const causes = [];
  if (!roles.includes(row.user)) causes.push(["role", row.user]);
  if (row.schemas !== String(facts.schemas)) causes.push(["search-path", String(facts.schemas)]);
  if (row.temporary_schema !== "0") causes.push(["temporary-table"]);
  if (row.advisory_lock !== "f") causes.push(["advisory-lock"]);
  return causes;
}

/** @param {Cause} cause */
function log([name, ...values]) {
  // Every connection prepares each named statement once.
  if (name === "unprepared") return;
  const [cause, remedy] = EXPLANATIONS[name].map((it) => it.replace(/\{(\d)\}/g, (_, index) => values[index]));
  warnOnce(`a connection bypasses gcache, because ${cause}; remedy: ${remedy}`);
}

/** The causes of one connection. */
class Bypasses {
  /** @type {Cause[]} */
  #checked = [];
  /** @type {Cause[]} */
  #noted = [];
  // The first schema that the running statement sets, and that the last one other than a read has set.
  #nextSchema = "";
  #schema = "";
  #gcacheSchemas = "";
  #hasTenantsUntil = 0;

  /** Those of the read that has just had the outcome `session`. */
  get causes() {
    return this.#checked.length ? this.#checked : this.#noted;
  }

  /**
   * Records a cause that no session check has found.
   * @param {Cause} cause
   */
  note(...cause) {
    if (String(this.#noted) !== String(cause)) log(cause);
    this.#noted = [cause];
  }

  /**
   * @param {Cause[]} causes
   * @param {Expected} expected
   */
  recordCheck(causes, expected) {
    this.#checked = causes;
    causes.forEach(log);
    const path = causes.find(([name]) => name === "search-path");
    if (path) [this.#gcacheSchemas, this.#hasTenantsUntil] = [path[1], performance.now() + expected.maxStalenessMs];
  }

  /** @param {string} text */
  beforeWrite(text) {
    this.#nextSchema = (text.length <= MAX_SET_PATH_CHARS && SET_PATH.exec(text)?.[1].toLowerCase()) || "";
  }

  /** Called after anything but a read. */
  afterCommand() {
    [this.#schema, this.#nextSchema] = [this.#nextSchema, ""];
  }

  /**
   * Predicts that a check would fail like a recent one. It is wrong if the schema does not exist.
   * @param {number} now
   */
  isInTenantSchema(now) {
    if (now >= this.#hasTenantsUntil || this.#gcacheSchemas.toLowerCase().includes(this.#schema)) return false;
    this.note("search-path", this.#gcacheSchemas);
    return true;
  }
}

module.exports = { Bypasses, causesOfCheck };
