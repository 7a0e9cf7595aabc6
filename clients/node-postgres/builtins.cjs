// Node.js modules. In an ESM bundle, `require` fails for them.

/** @param {string} name */
const load = (name) => Object(process).getBuiltinModule?.(name);

module.exports = {
  /** @type {typeof import("node:async_hooks")} */
  asyncHooks: load("async_hooks") ?? require("node:async_hooks"),
  /** @type {typeof import("node:crypto")} */
  crypto: load("crypto") ?? require("node:crypto"),
  /** @type {typeof import("node:fs")} */
  fs: load("fs") ?? require("node:fs"),
  /** @type {import("./internals.cjs").Loader} */
  Module: load("module") ?? require("node:module"),
  /** @type {typeof import("node:net")} */
  net: load("net") ?? require("node:net"),
  /** @type {typeof import("node:tls")} */
  tls: load("tls") ?? require("node:tls"),
  /** @type {typeof import("node:util")} */
  util: load("util") ?? require("node:util"),
};
