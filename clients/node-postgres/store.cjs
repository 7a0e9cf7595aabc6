// The results that this process keeps between requests. docs/internals/change-stream.md says why they are current.
const { crypto } = require("./builtins.cjs");
const { remember } = require("./memo.cjs");

/** @import { Answer, Statement } from "./client.cjs" */
/**
 * @typedef {object} Stamp Taken before a read is sent, so that a change that overtakes the read counts against it.
 * @property {string} statement
 * @property {number[]} tags
 * @property {number} number
 * @property {number} sentAt
 * @property {number} ageMs For how long gcache has had the result.
 */
/** @typedef {{stamp: Stamp, columns: Answer["columns"], rows: string, bytes: number}} Entry */

// The table of changes takes up to this share of the limit, and one result this share.
const TABLE_SHARE = 1 / 8;
const ENTRY_SHARE = 1 / 32;
const MAX_SLOTS = 1 << 20;
// The memory of an entry besides its key, rows and tags.
const ENTRY_BYTES = 700;
// A later miss asks for the recipe again, which tells gcache that the statement is still in use.
const MAX_AGE_MS = 600_000;

/** Stands for a text in a key, which then does not keep the text in memory. */
const digest = remember((text) => crypto.createHash("sha256").update(text).digest("base64").slice(0, 22));
/** The entries of a statement share its columns, which can be larger than their rows. */
const columnsOf = remember((json) => /** @type {Answer["columns"]} */ (JSON.parse(json)));

/** @type {(statement: Statement) => string} */
const storeKey = ({ text, zone, values }) => JSON.stringify([digest(text), zone, values]);

/** Evicts the least recently used entries. Rows are serialized, so that their size is known. */
class Store {
  /** Every commit up to `position` is visible, invalidated in gcache, and applied here. */
  cursor = { text: "0", position: "", epoch: "" };
  /** @type {Set<string>} */
  statements = new Set();
  /** Earlier reads may have run in a session that had changed unnoticed. */
  distrustedAt = 0;
  #number = 0;
  /** Entries with a lower number are of an earlier era. */
  #floor = 0;
  /** By tag, the number of the last sync that has reported it. */
  #changed;
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  #bytes = 0;

  /** @param {number} limit */
  constructor(limit) {
    const slots = Math.max(Math.min((limit * TABLE_SHARE) / 8, MAX_SLOTS), 1);
    this.#changed = new Float64Array(2 ** Math.floor(Math.log2(slots)));
    this.limit = Math.max(limit - this.#changed.byteLength, 0);
  }

  /**
   * Takes a reply to GCACHE.SYNC.
   * @param {{cursor: string, position: string, epoch: string, tags: number[] | null, statements: string[] | null}} reply
   */
  apply({ cursor, position, epoch, tags, statements }) {
    const [number, mask] = [++this.#number, this.#changed.length - 1];
    if (!tags) this.#floor = number;
    for (const tag of tags ?? []) this.#changed[tag & mask] = number;
    if (statements) this.statements = new Set(statements);
    this.cursor = { text: cursor, position, epoch };
  }

  /**
   * Null unless the statement is admitted, without which no sync reports its changes.
   * @param {string} statement
   * @param {number[]} tags
   * @returns {Stamp | null}
   */
  stamp(statement, tags) {
    if (!this.statements.has(statement)) return null;
    const slots = tags.map((it) => it & (this.#changed.length - 1));
    return { statement, tags: slots, number: this.#number, sentAt: performance.now(), ageMs: 0 };
  }

  /**
   * The entry, unless a sync has reported a change of it.
   * @param {string} key
   * @param {number} ttlMs
   */
  get(key, ttlMs) {
    const entry = this.#entries.get(key);
    if (!entry) return null;
    const { statement, tags, number, sentAt, ageMs } = entry.stamp;
    if (number < this.#floor || sentAt <= this.distrustedAt || !this.statements.has(statement)) return null;
    const hasExpired = performance.now() >= sentAt + Math.min(ttlMs - ageMs, MAX_AGE_MS);
    return hasExpired || tags.some((it) => this.#changed[it] > number) ? null : entry;
  }

  /**
   * Returns an entry's answer, and makes it the most recently used.
   * @param {string} key
   * @param {Entry} entry
   * @returns {Answer}
   */
  use(key, entry) {
    if (this.#entries.get(key) === entry && this.#entries.delete(key)) this.#entries.set(key, entry);
    return { columns: entry.columns, rows: JSON.parse(entry.rows), isHit: true };
  }

  /**
   * @param {string} key
   * @param {Stamp} stamp
   * @param {Omit<Answer, "isHit">} result
   */
  put(key, stamp, result) {
    const maxBytes = this.limit * ENTRY_SHARE;
    let chars = 0;
    for (const row of result.rows) for (const value of row) chars += 3 + (value?.length ?? 0);
    const rows = 2 * chars <= maxBytes && JSON.stringify(result.rows);
    const bytes = rows ? ENTRY_BYTES + 2 * (key.length + rows.length) + 8 * stamp.tags.length : Infinity;
    if (!rows || bytes > maxBytes) return;
    this.#delete(key);
    this.#entries.set(key, { stamp, columns: columnsOf(JSON.stringify(result.columns)), rows, bytes });
    this.#bytes += bytes;
    for (const oldest of this.#bytes > this.limit ? this.#entries.keys() : []) {
      this.#delete(oldest);
      // Each search for the oldest key skips the deleted ones, so it evicts several.
      if (this.#bytes <= this.limit - maxBytes) break;
    }
  }

  /** @param {string} key */
  #delete(key) {
    this.#bytes -= this.#entries.get(key)?.bytes ?? 0;
    this.#entries.delete(key);
  }
}

module.exports = { MAX_AGE_MS, Store, digest, storeKey };
