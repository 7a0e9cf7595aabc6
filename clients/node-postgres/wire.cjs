// Stands between a connection and its client, which sees cached results as the server's and none of the hook's queries.
const { ownSockets } = require("./scopes.cjs");

/** @import { Connection, Message } from "./internals.cjs" */

const RESPONSES = new Set(["rowDescription", "dataRow", "commandComplete", "emptyQuery", "error", "readyForQuery"]);

/** @param {Message} message */
const eventOf = ({ name }) => (name === "error" ? "errorMessage" : name);

class Wire {
  /** The transaction status: I (idle), T (open), E (failed), or empty while unknown. */
  status = "";
  isClosed = false;
  /** When the server last finished a statement. */
  activeAt = 0;
  /** The server announces each change, also one by a function or a rollback. A check supplies the first value. */
  timeZone = "UTC";
  #connection;
  #emit;
  /** @type {{messages: Message[], done: (messages: Message[]) => void} | null} */
  #capture = null;
  /** @type {((messages: Message[]) => void) | null} Gets the response that follows the running statement's. */
  #appended = null;

  /**
   * @param {Connection} connection
   * @param {(last: unknown) => void} onEnd Gets the message or error that has ended a statement of the application,
   *   before the application resumes.
   */
  constructor(connection, onEnd) {
    this.#connection = connection;
    this.#emit = connection.emit.bind(connection);
    connection.emit = (event, ...args) => {
      const [message] = args;
      const isClosing = event === "end" || event === "error";
      const hasEnded = isClosing || event === "readyForQuery" || event === "errorMessage";
      if (hasEnded) [this.status, this.activeAt] = [event === "readyForQuery" ? message.status : "", performance.now()];
      if (event === "parameterStatus" && message.parameterName === "TimeZone") this.timeZone = message.parameterValue;
      this.isClosed ||= isClosing;
      if (this.#capture && !isClosing && RESPONSES.has(message?.name)) {
        if (event !== "message") this.#capture.messages.push(message);
        if (event === "readyForQuery") this.#endCapture();
        return true;
      }
      if (event === "readyForQuery" && this.#appended) return this.#captureAppended(message, this.#appended);
      // The server's last error is the reason why it closed the connection.
      if (isClosing) this.deliver(this.#endCapture().filter(({ name }) => name === "error"));
      if (hasEnded) onEnd(message);
      return this.#emit(event, ...args);
    };
  }

  /**
   * Delays the end of the application's statement until the appended query has ended.
   * @param {Message} ready
   * @param {(messages: Message[]) => void} onResponse
   */
  #captureAppended(ready, onResponse) {
    /** @param {Message[]} messages */
    const done = (messages) => {
      if (this.isClosed) return;
      const [{ status }, error] = [this, messages.find(({ name }) => name === "error")];
      onResponse(messages);
      // The application must learn why its transaction has failed.
      if (error && ready.status === "T") this.#connection.emit("errorMessage", error);
      this.#connection.emit("readyForQuery", Object.assign(ready, { status }));
    };
    [this.#appended, this.#capture] = [null, { messages: [], done }];
    return true;
  }

  /**
   * Sends a query behind the application's statement, and withholds its response from the client.
   * @param {string} text
   * @param {(messages: Message[]) => void} onResponse
   */
  append(text, onResponse) {
    this.#connection.query(text);
    this.#appended = onResponse;
  }

  #endCapture() {
    const { messages = [], done } = this.#capture ?? {};
    this.#capture = null;
    done?.(messages);
    return messages;
  }

  /**
   * Returns the response to what `send` writes, and withholds it from the client.
   * @param {(connection: Connection) => void} send
   * @returns {Promise<Message[]>}
   */
  exchange(send) {
    return new Promise((done) => {
      if (this.isClosed) return done([]);
      ownSockets.add(this.#connection.stream);
      send(this.#connection);
      this.#capture = { messages: [], done };
    });
  }

  /** @param {Message[]} messages */
  deliver(messages) {
    for (const message of messages) {
      if (this.#connection._emitMessage) this.#emit("message", message);
      this.#emit(eventOf(message), message);
    }
  }
}

module.exports = { Wire };
