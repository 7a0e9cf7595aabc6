// Whether the last sync may still be used: for as long as this process can know of no later commit.

const MAX_AGE_MS = 250;

/** @typedef {{epoch: number, expiresAt: number}} Ticket Taken before a sync is sent. Any later event invalidates it. */

let epoch = 0;
/** @type {Ticket} */
let synced = { epoch: -1, expiresAt: 0 };
/** @type {Set<object>} Clients that are running statements whose end the hook cannot see in time. */
const unobserved = new Set();

/** @type {() => Ticket} */
const ticket = () => ({ epoch, expiresAt: performance.now() + MAX_AGE_MS });
/** @type {(ticket: Ticket) => boolean} */
const isValid = (it) => it.epoch === epoch && !unobserved.size && performance.now() < it.expiresAt;
const isSynced = () => isValid(synced);
/** @type {(ticket: Ticket) => void} */
const recordSync = (it) => void (synced = it);

/** Called whenever the process may have learned of a commit. */
function invalidate() {
  epoch++;
}

/**
 * @param {object} client
 * @param {boolean} isBusy
 */
function setUnobserved(client, isBusy) {
  if (isBusy) unobserved.add(client);
  else if (unobserved.delete(client)) invalidate();
}

module.exports = { MAX_AGE_MS, invalidate, isSynced, isValid, recordSync, setUnobserved, ticket };
