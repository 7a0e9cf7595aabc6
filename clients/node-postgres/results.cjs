// Converts arguments and results between pg's forms and gcache's, with pg's own code.
const { Wire } = require("./wire.cjs");

/** @import { Answer } from "./client.cjs" */
/** @import { Client, ClientClass, Field, Message, Result, Row } from "./internals.cjs" */

/** @type {WeakMap<ClientClass, (value: unknown) => unknown>} */
const serializers = new WeakMap();

/**
 * The pg module does not expose its serializer, but passes it to a connection.
 * @param {ClientClass} Client
 */
function findSerializer(Client) {
  let message = { valueMapper: (/** @type {unknown} */ value) => value };
  const bind = (/** @type {typeof message} */ given) => (message = given);
  new Client.Query({ text: "" }).prepare({ bind, parse() {}, describe() {}, execute() {}, sync() {} });
  serializers.set(Client, message.valueMapper);
  return message.valueMapper;
}

/**
 * Returns the text that pg would send for each value, with null for NULL. Returns null if one is binary or invalid.
 * @param {ClientClass} Client
 * @param {unknown} values
 */
function serialize(Client, values) {
  if (!Array.isArray(values)) return null;
  try {
    const toText = serializers.get(Client) ?? findSerializer(Client);
    const texts = Array.from(values, (value) => toText(value));
    return texts.every((text) => text === null || typeof text === "string") ? texts : null;
  } catch {
    return null; // pg reports it when it runs the statement.
  }
}

/**
 * The messages with which the server would have answered.
 * @param {Omit<Answer, "isHit">} answer
 * @param {string} status
 * @returns {Message[]}
 */
function toMessages({ columns, rows }, status) {
  const fieldCount = columns.length;
  const isValid = (/** @type {Row} */ row) =>
    row.length === fieldCount && row.every((value) => value === null || typeof value === "string");
  if (!rows.every(isValid)) throw new TypeError("a row does not match the columns");
  const fields = columns.map(({ name, type }) => {
    return { name, tableID: 0, columnID: 0, dataTypeID: type, dataTypeSize: -1, dataTypeModifier: -1, format: "text" };
  });
  return [
    { name: "rowDescription", fieldCount, fields },
    ...rows.map((row) => ({ name: "dataRow", fieldCount, fields: row })),
    { name: "commandComplete", text: `SELECT ${rows.length}` },
    { name: "readyForQuery", status },
  ];
}

/** @param {Message[]} messages */
function contents(messages) {
  const named = (/** @type {string} */ name) => messages.filter((message) => message.name === name);
  const fields = /** @type {Field[]} */ (named("rowDescription")[0]?.fields ?? []);
  return {
    error: named("error").at(0),
    columns: fields.map(({ name, dataTypeID }) => ({ name, type: dataTypeID })),
    rows: named("dataRow").map((message) => /** @type {Row} */ (message.fields)),
  };
}

/** @param {Client} client */
function queueOf(client) {
  return client._queryQueue ?? client.queryQueue;
}

/**
 * Delivers messages to a client without a server, and returns what its query would give the application.
 * @param {ClientClass} Client
 * @param {{rowMode?: string, types?: object}} config
 * @param {Message[]} messages
 */
function decode(Client, config, messages) {
  const client = new Client({});
  /** @type {{error?: unknown, result?: Result}} */
  let outcome = { error: new Error("pg did not finish the query") };
  const query = new Client.Query({
    ...config,
    text: "SELECT",
    callback: (error, result) => (outcome = { error, result }),
  });
  let isSubmitted = false;
  query.submit = () => void (isSubmitted = true);
  const wire = new Wire(client.connection, () => {});
  client._attachListeners(client.connection);
  wire.deliver([{ name: "readyForQuery", status: "I" }]);
  queueOf(client).push(query);
  client._pulseQueryQueue();
  if (isSubmitted) wire.deliver(messages);
  if (!outcome.result) throw outcome.error;
  const { command, rowCount, rows } = outcome.result;
  return { command, rowCount, rows };
}

module.exports = { contents, decode, queueOf, serialize, toMessages };
