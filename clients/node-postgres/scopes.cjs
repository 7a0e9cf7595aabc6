// A scope is a request or job, whose reads share a token.
const { AsyncLocalStorage } = require("node:async_hooks");

/** @type {AsyncLocalStorage<Scope>} */
const storage = new AsyncLocalStorage();

class Scope {
  // Timers and sockets keep the context after the scope has ended.
  isOpen = true;
  uncachedStatements = 0;
  token = { version: -1, value: "" };
}

function current() {
  return storage.getStore();
}

/** @type {typeof import("./types.cjs").scope} */
async function scope(job) {
  const [outer, inner] = [current(), new Scope()];
  try {
    // Knex and Drizzle start a query only when it is awaited, which must happen inside.
    return await storage.run(inner, async () => await job());
  } finally {
    inner.isOpen = false;
    if (outer) outer.uncachedStatements++;
  }
}

/** @type {typeof import("./types.cjs").middleware} */
function middleware(_request, response, next) {
  const inner = new Scope();
  response.once("close", () => (inner.isOpen = false));
  storage.run(inner, next);
}

module.exports = { Scope, current, middleware, scope };
