// The token that this process's scopes share, for as long as the process can know of no later commit.

const MAX_AGE_MS = 250;

let epoch = 0;
/** @type {{epoch: number, expiresAt: number, token: Promise<string | null> | string | null}} */
let latest = { epoch: -1, expiresAt: 0, token: null };
/** @type {Set<object>} Clients that are running statements whose end the hook cannot see in time. */
const unobserved = new Set();

/** @typedef {{epoch: number, expiresAt: number}} Ticket Taken before a token query. Any later event invalidates it. */

/** @type {() => Ticket} */
const ticket = () => ({ epoch, expiresAt: performance.now() + MAX_AGE_MS });
/** @type {(ticket: Ticket) => boolean} */
const isValid = (it) => it.epoch === epoch && !unobserved.size && performance.now() < it.expiresAt;

/**
 * Called whenever the process may have learned of a commit.
 * @param {Ticket} [keep] For a token taken behind that event.
 */
function invalidate(keep) {
  if (keep?.epoch === epoch) keep.epoch++;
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

/**
 * Shares the result of a token query. Call it in the tick that sends the query.
 * @param {Promise<string | null>} query
 */
function share(query) {
  const token = new Promise((resolve) => {
    // Reads on other connections must not hang with this one.
    const timer = setTimeout(resolve, MAX_AGE_MS, null);
    query.then(resolve, () => resolve(null)).then(() => clearTimeout(timer));
  });
  latest = { ...ticket(), token };
}

/** @type {(ticket: Ticket, token: string | null) => void} */
function shareAttached(ticket, token) {
  latest = { ...ticket, token };
}

/** The token for a read that has already begun. Its query may still be running, and gives null if it fails. */
function shared() {
  return isValid(latest) ? latest.token : null;
}

module.exports = { invalidate, isValid, setUnobserved, share, shareAttached, shared, ticket };
