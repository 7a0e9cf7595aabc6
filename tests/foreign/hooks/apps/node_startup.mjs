// What the Node.js application does before the hook is installed, as STARTUP selects.
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";

const require = createRequire(import.meta.url);
const { STARTUP } = process.env;

/** Returns a function that lists the statements that were traced since its last call. */
function trace() {
  const { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } = require("@opentelemetry/sdk-trace-node");
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  new (require("@opentelemetry/instrumentation-pg").PgInstrumentation)();
  return () => {
    const spans = exporter.getFinishedSpans();
    exporter.reset();
    return spans.map(({ attributes }) => attributes["db.query.text"] ?? attributes["db.statement"]);
  };
}

async function bundledInstall() {
  const outfile = fileURLToPath(new URL("bundle.mjs", import.meta.url));
  const options = { bundle: true, minify: true, format: "esm", platform: "node", outfile };
  await require("esbuild").build({ ...options, entryPoints: [require.resolve("gcache-pg")] });
  return (await import(outfile)).default.install;
}

export async function start(connection) {
  const spans = STARTUP === "tracing" && trace();
  const pg = STARTUP === "other-driver" ? require("pg").native : require("pg");
  const clients = {};
  if (STARTUP === "connect") {
    await (clients.default = new pg.Client(connection)).connect();
    await clients.default.query("SELECT pg_advisory_lock_shared(7)");
  } else if (STARTUP === "changed-driver") {
    // A later release might read another property of the server's messages.
    const { handleDataRow } = pg.Query.prototype;
    pg.Query.prototype.handleDataRow = function (message) {
      if (message.length) handleDataRow.call(this, message);
    };
  }
  return { pg, clients, spans, install: STARTUP === "bundle" ? await bundledInstall() : undefined };
}
