// Routes a read to the store, to gcache or to the database.
const freshness = require("./freshness.cjs");
const { tagsOf } = require("./recipes.cjs");
const { keyOf } = require("./routes.cjs");
const { isInScope } = require("./scopes.cjs");
const { Stopwatch, mark } = require("./stopwatch.cjs");
const { storeKey } = require("./store.cjs");

/** @import { Answer, Gcache, Statement } from "./client.cjs" */
/** @import { Session } from "./session.cjs" */

const hits = new Stopwatch();

class Read {
  /** For the report. */
  outcome = "session";
  /** The database's part of the wait for an answer. */
  databaseMs = 0;
  /** @type {import("./store.cjs").Stamp | null} Set if the result is to be stored. */
  stamp = null;
  /** @type {import("./store.cjs").Entry | null} */
  stored = null;
  /** Whether it is routed by its measured times, because it shares no sync. */
  isTimed = false;
  /** Whether the sync lists its statement. gcache has then proved that the read cannot write. */
  isAdmitted = false;
  /** Whether it goes to the database, although it could have shared a sync. */
  isDiverted = false;
  hasOlderSync = false;
  #storeKey = "";
  #skip = "";
  #shouldStore = false;
  /** After this time, further waits could make the read exceed its `query_timeout`. */
  #giveUpAt = Infinity;
  #gcache;
  #session;

  /**
   * @param {Gcache} gcache
   * @param {Session} session
   * @param {import("./routes.cjs").Route} route
   * @param {Statement} statement
   */
  constructor(gcache, session, route, statement) {
    this.#gcache = gcache;
    this.#session = session;
    this.route = route;
    this.statement = statement;
    this.key = keyOf(statement);
    this.budget = session.budget;
  }

  /**
   * Whether to call `lookUp`. If not, it sets the outcome.
   * @param {number} timeoutMs The read's `query_timeout`.
   */
  shouldLookUp(timeoutMs) {
    const [gcache, { route, key, budget }, now] = [this.#gcache, this, performance.now()];
    const isLagging = now < budget.laggingUntil && gcache.isServing && route.isFast(key);
    if (gcache.isDown() || now < budget.pausedUntil || isLagging) return this.#bypass("unavailable");
    const cause = this.#session.bypassCause(now, timeoutMs);
    if (cause) return this.#bypass(cause);
    const isSynced = freshness.isSynced();
    const isShared = gcache.maySync && isInScope() && (isSynced || budget.affordsSync(route.cost, now));
    this.hasOlderSync = isShared && isSynced;
    if (isShared && gcache.store.limit) this.#findStored();
    this.#shouldStore = Boolean(this.#storeKey) && route.shouldStore();
    this.#giveUpAt = now + timeoutMs - 2 * gcache.options.timeoutMs;
    this.#skip = gcache.isServing && !this.stored ? route.skips(key, now) : "";
    const usesSync = this.#storeKey && (this.hasOlderSync || (this.#session.mayFill && this.#shouldStore));
    if (this.#skip && !(this.#skip === "declined" && usesSync)) {
      this.isDiverted = this.#skip === "declined" && gcache.store.limit > 0;
      return this.#bypass(this.#skip);
    }
    return isShared || this.#prefersCache();
  }

  /** Returns null if the database is to run the read. */
  async lookUp() {
    const [gcache, session, { route, statement, budget }] = [this.#gcache, this.#session, this];
    const startedAt = performance.now();
    const cause = session.isPrepared() ? "" : await session.prepare();
    if (cause || performance.now() > this.#giveUpAt) return this.#bypass(cause || "unavailable");
    if (!this.hasOlderSync && !this.isTimed) {
      const [sentAt, isSynced, now] = [performance.now(), await gcache.sync(), performance.now()];
      budget.recordSync(sentAt, now);
      if (!isSynced) {
        budget.recordDecline("briefly", sentAt, now);
        const isFutile = this.#skip || gcache.isDown() || now < budget.pausedUntil;
        if (isFutile) return this.#bypass(this.#skip || "unavailable");
        if (!this.#prefersCache()) return null;
      }
    }
    // A check may have brought the session's time zone.
    if (this.#storeKey && !this.isTimed) this.#findStored();
    if (this.stored) {
      route.recordStoreHit();
      budget.recordAnswer();
      this.outcome = "hit";
      return gcache.store.use(this.#storeKey, this.stored);
    }
    if (performance.now() > this.#giveUpAt) return this.#bypass("unavailable");
    statement.zone = session.zone;
    if (!gcache.session()?.accepts(statement)) return this.#bypass(gcache.session() ? "arguments" : "unavailable");
    if (this.#storeKey && !this.isTimed && !(await this.#applyRecipe())) return null;
    // gcache declines the statements whose results other processes have rarely loaded.
    if (this.#skip) return this.#bypass(this.#skip);
    const answer = await this.#query(this.isTimed ? "now" : gcache.store.cursor.position);
    if (this.isTimed) route.cost.recordCache(performance.now() - startedAt, answer);
    else if (answer) budget.recordAnswer();
    return answer;
  }

  /** A hit without a sync needs a barrier of its own, which costs more than a cheap statement. */
  #prefersCache() {
    const { route, key } = this;
    [this.isTimed, this.stored] = [true, null];
    this.isDiverted = this.#gcache.isServing && !route.slow.has(key) && !route.cost.prefersCache();
    return !this.isDiverted || this.#bypass(route.cause || "direct");
  }

  #findStored() {
    const { zone } = this.#session;
    if (!this.#storeKey || zone !== this.statement.zone)
      this.#storeKey = storeKey(Object.assign(this.statement, { zone }));
    this.stored = this.#gcache.stored(this.#storeKey);
  }

  /** Sets `isAdmitted` and the stamp. Returns whether gcache may have the statement. */
  async #applyRecipe() {
    // With inlined values, each read would need a request.
    const recipe = await this.#gcache.recipe(this.statement, this.#shouldStore);
    if (!recipe) {
      this.outcome = this.#gcache.isDown() ? "unavailable" : "unmatched";
      this.route.recordAdvice(this.key, "arguments", this.outcome);
      return false;
    }
    this.isAdmitted = this.#gcache.store.statements.has(recipe.statement ?? "");
    if (!this.#shouldStore) return true;
    this.route.recordFill(Boolean(this.#skip) && !this.hasOlderSync);
    const tags = tagsOf(recipe, this.statement.values);
    this.stamp = tags && this.#gcache.store.stamp(recipe.statement ?? "", tags);
    return true;
  }

  /** @param {string} after */
  async #query(after) {
    const [{ route, key, stamp }, { usage, store }, sent] = [this, this.#gcache, mark()];
    const reply = await this.#session.query(this.statement, after, stamp ? store.cursor.epoch : "", route.isFast(key));
    const [{ answer, skip, loadMs }, ms] = [reply, performance.now() - sent.at];
    route.recordAdvice(key, skip, answer ? "" : reply.outcome);
    route.cost.recordOutcome((this.outcome = reply.outcome));
    if (!answer) {
      this.budget.recordDecline(skip, sent.at, sent.at + ms);
      return null;
    }
    if (loadMs !== null || !answer.isHit) route.recordTime(key, loadMs ?? ms);
    if (answer.isHit) usage.recordHit(after, hits.msSince(sent));
    else this.databaseMs = route.stopwatch.msSince(sent, usage.typicalHitMs(after));
    // The wait has already applied the timeout to a load that reports its time.
    if (ms > this.#session.timeouts.statement && (answer.isHit || loadMs === null)) return this.#bypass("unavailable");
    await this.#session.keepAlive();
    if (stamp) this.stamp = { ...stamp, ageMs: reply.ageMs };
    return answer;
  }

  /** @param {string} outcome */
  #bypass(outcome) {
    this.outcome = outcome;
    return null;
  }

  /**
   * Called with gcache's answer or the database's result.
   * @param {Omit<Answer, "isHit">} result
   */
  store(result) {
    if (this.stamp && this.#session.zone === this.statement.zone)
      this.#gcache.store.put(this.#storeKey, this.stamp, result);
  }

  /**
   * Whether a commit has changed the cached answer since the read, or at least invalidated it.
   * @param {Answer} answer
   */
  async hasRaced(answer) {
    const gcache = this.#gcache;
    if (this.stored) return !((await gcache.sync(true)) && gcache.stored(this.#storeKey) === this.stored);
    const { answer: again } = await gcache.query(this.statement, "now");
    return Boolean(again && !(again.isHit && JSON.stringify(again.rows) === JSON.stringify(answer.rows)));
  }
}

module.exports = { Read };
