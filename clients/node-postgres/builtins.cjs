// Node.js modules. In an ESM bundle, `require` fails for them.

module.exports = {
  asyncHooks: process.getBuiltinModule("node:async_hooks"),
  crypto: process.getBuiltinModule("node:crypto"),
  fs: process.getBuiltinModule("node:fs"),
  /** @type {import("./internals.cjs").Loader} */
  Module: Object(process.getBuiltinModule("node:module")),
  net: process.getBuiltinModule("node:net"),
  tls: process.getBuiltinModule("node:tls"),
  util: process.getBuiltinModule("node:util"),
  zlib: process.getBuiltinModule("node:zlib"),
};
