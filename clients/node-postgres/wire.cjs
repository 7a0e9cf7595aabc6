// Stands between a connection and its client, which sees cached results as the server's and none of the hook's queries.
const { ownSockets } = require("./scopes.cjs");

/** @import { Connection, Message } from "./internals.cjs" */

// Storing a result with more values would cost more than its hits are likely to save.
const MAX_COPIED_VALUES = 20000;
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
  /** @type {Message[] | null} While it is set, it gets the application's rows, unless they are too many. */
  copied = null;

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
      const isCopied = this.copied && (event === "rowDescription" || event === "dataRow");
      if (isCopied && Number(this.copied?.push(message)) * message.fieldCount > MAX_COPIED_VALUES) this.copied = null;
      // The server's last error is the reason why it closed the connection.
      if (isClosing) this.deliver(this.#endCapture().filter(({ name }) => name === "error"));
      if (hasEnded) onEnd(message);
      return this.#emit(event, ...args);
    };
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
