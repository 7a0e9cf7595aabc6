// Estimates how long a reply took to arrive, without the time for which it then waited for a busy event loop.

// By how much an estimate may exceed the previous one, unless the event loop was idle for longer.
const MAX_GROWTH = 1.25;
const MIN_MS = 0.05;

/** @typedef {{at: number, idleMs: number}} Mark */

/** @type {() => Mark} */
const mark = () => ({ at: performance.now(), idleMs: Object(performance).nodeTiming?.idleTime ?? 0 });

/**
 * For similar statements. The time is at least that for which the event loop was idle, and at most the elapsed time.
 * Between these bounds, it stays close to the last one.
 */
class Stopwatch {
  #lastMs = Infinity;

  /**
   * @param {Mark} start
   * @param {number} overheadMs Is subtracted.
   */
  msSince(start, overheadMs = 0) {
    const end = mark();
    const [leastMs, mostMs] = [end.idleMs - start.idleMs - overheadMs, end.at - start.at - overheadMs];
    const ms = Math.max(0, Math.min(Math.max(leastMs, this.#lastMs * MAX_GROWTH), mostMs));
    this.#lastMs = Math.max(ms, MIN_MS);
    return ms;
  }
}

module.exports = { Stopwatch, mark };
