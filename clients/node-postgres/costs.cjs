// Chooses between the database and `AFTER now` for reads that share no token, by their measured times.
const { MAX_REMEMBERED, parameterize } = require("./sql.cjs");

// A statement starts with gcache. Its 8th, 16th and 32nd read, and then every 64th, measure the other route.
const FIRST_TRIALS = [8, 16, 32];
const TRIAL_INTERVAL = 64;
// The weight of a new sample in a moving average.
const WEIGHT = 0.25;

// Mostly the time of the barrier and the session check, which is the same for all statements.
let hitMs = 1;
/** @type {Map<string, Cost>[]} */
const [byText, byShape] = [new Map(), new Map()];

/** @type {(old: number, sample: number) => number} */
const average = (old, sample) => (old === Infinity ? sample : old + (sample - old) * WEIGHT);

class Cost {
  #reads = 0;
  #databaseMs = Infinity;

  prefersCache() {
    if (++this.#reads < FIRST_TRIALS[0]) return true;
    const isTrial = FIRST_TRIALS.includes(this.#reads) || this.#reads % TRIAL_INTERVAL === 0;
    return this.#databaseMs >= hitMs !== isTrial;
  }

  /** @param {number} ms */
  recordDatabase(ms) {
    this.#databaseMs = average(this.#databaseMs, ms);
  }

  /**
   * @param {number} ms
   * @param {import("./client.cjs").Answer | null} answer
   */
  recordCache(ms, answer) {
    // A miss is an upper bound for a hit.
    if (answer && (answer.isHit || ms < hitMs)) hitMs = average(hitMs, ms);
  }
}

/**
 * Texts that differ only in comments or inlined arguments have one cost.
 * @param {string} text
 */
function costOf(text) {
  let cost = byText.get(text);
  if (!cost) {
    const shape = parameterize(text);
    cost = byShape.get(shape) ?? new Cost();
    for (const costs of [byText, byShape]) if (costs.size >= MAX_REMEMBERED) costs.clear();
    byText.set(text, cost);
    byShape.set(shape, cost);
  }
  return cost;
}

module.exports = { Cost, costOf };
