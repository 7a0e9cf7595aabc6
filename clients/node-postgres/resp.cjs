// A minimal RESP2 client. npm does not install the dependencies of a package that it links from a path.
const { net, tls } = require("./builtins.cjs");
const { Challenge, isComplete } = require("./proof.cjs");
const { ownSockets } = require("./scopes.cjs");

/** @import { Socket } from "node:net" */

// The timeout is counted in ticks, so that a stalled event loop uses up only one of them.
const TIMEOUT_TICKS = 10;
// A whole result with its status, parsed in one step. Neither JSON nor a status has a line ending.
const RESULT = /^\*3\r\n\$\d+\r\n([^\r]*)\r\n\$\d+\r\n([^\r]*)\r\n:(-?\d+)\r\n$/;

class ReplyError extends Error {}

/** The server has not proved that it knows the token, and has been sent nothing but the challenge. */
class ProofError extends ReplyError {}

/** Each connection carries one command at a time, so that a miss delays no other read. */
class RespPool {
  /** @type {Socket[]} */
  #idle = [];

  /** @param {{url: string, timeoutMs: number}} options */
  constructor({ url, timeoutMs }) {
    this.url = new URL(url);
    this.timeoutMs = timeoutMs;
  }

  /**
   * @param {string[]} command
   * @param {import("./waiting.cjs").Wait} [wait] Replaces the timeout.
   */
  async send(command, wait, isBackground = false) {
    this.#idle = this.#idle.filter((socket) => socket.writable);
    const reused = this.#idle.pop();
    const socket = reused ?? this.#connect();
    let ticks = 0;
    const tick = () => ++ticks === TIMEOUT_TICKS && socket.destroy(new Error("timeout"));
    const timer = wait ? undefined : setInterval(tick, this.timeoutMs / TIMEOUT_TICKS);
    if (isBackground) timer?.unref();
    try {
      const pending = reused ? exchange(socket, command) : this.#logIn(socket).then(() => exchange(socket, command));
      const reply = await (wait ? wait.until(pending) : pending);
      this.#idle.push(socket);
      return reply;
    } catch (error) {
      socket.destroy();
      throw error;
    } finally {
      clearInterval(timer);
    }
  }

  /**
   * It does not keep the process alive.
   * @param {string[]} command
   */
  sendInBackground(command) {
    return this.send(command, undefined, true);
  }

  /**
   * For an exiting process, which can still write to an open connection, but gets no reply.
   * @param {string[][]} commands
   */
  sendLast(commands) {
    const socket = this.#idle.filter((it) => it.writable).pop();
    socket?.write(commands.map(encode).join(""));
  }

  /** @param {Socket} socket */
  async #logIn(socket) {
    const { username, password, searchParams } = this.url;
    if (!password) return;
    const token = decodeURIComponent(password);
    if (!(await isVerified(socket)))
      await prove(socket, new Challenge(token, searchParams.get("forwarded") === "true"));
    await exchange(socket, ["AUTH", decodeURIComponent(username || "default"), token]);
  }

  #connect() {
    const [host, port] = [this.url.hostname.replace(/[[\]]/g, ""), Number(this.url.port || 9379)];
    const servername = net.isIP(host) ? undefined : host;
    const socket = this.url.protocol === "rediss:" ? tls.connect({ host, port, servername }) : net.connect(port, host);
    socket.on("error", () => {}); // The command in progress reports it.
    ownSockets.add(socket);
    return socket.setNoDelay().unref();
  }
}

/** @param {string[]} command */
function encode(command) {
  let encoded = `*${command.length}\r\n`;
  for (const part of command) encoded += `$${Buffer.byteLength(part)}\r\n${part}\r\n`;
  return encoded;
}

/** @type {(socket: Socket) => Error} */
const closed = (socket) => socket.errored ?? new Error("connection closed");

/**
 * Whether a new connection's server has a trusted certificate. NODE_TLS_REJECT_UNAUTHORIZED can admit any other.
 * @param {Socket} socket
 * @returns {Promise<boolean>}
 */
function isVerified(socket) {
  return new Promise((resolve, reject) => {
    if (!(socket instanceof tls.TLSSocket)) return resolve(false);
    socket.once("secureConnect", () => resolve(socket.authorized)).once("close", () => reject(closed(socket)));
  });
}

/**
 * The first exchange, whose reply is limited in size because any process may have sent it.
 * @param {Socket} socket
 * @param {Challenge} challenge
 * @returns {Promise<void>}
 */
function prove(socket, challenge) {
  return new Promise((resolve, reject) => {
    let reply = "";
    const onClose = () => reject(closed(socket));
    const onData = (/** @type {Buffer} */ chunk) => {
      if (!isComplete((reply += chunk.toString("latin1")))) return;
      socket.off("data", onData).off("close", onClose);
      const failure = challenge.failure(reply, socket);
      if (failure) reject(new ProofError(failure));
      else resolve();
    };
    socket.on("data", onData).on("close", onClose);
    socket.write(encode(challenge.command));
  });
}

/**
 * @param {Socket} socket
 * @param {string[]} command
 * @returns {Promise<unknown>}
 */
function exchange(socket, command) {
  return new Promise((resolve, reject) => {
    /** @type {Buffer | undefined} */
    let received;
    const onClose = () => reject(closed(socket));
    const onData = (/** @type {Buffer} */ chunk) => {
      try {
        const result = !received && RESULT.exec(chunk.toString());
        received = received ? Buffer.concat([received, chunk]) : chunk;
        const reply = result ? { value: result.slice(1) } : parse(received, 0);
        if (!reply) return;
        socket.off("data", onData).off("close", onClose);
        resolve(reply.value);
      } catch (error) {
        reject(error);
      }
    };
    socket.on("data", onData).on("close", onClose);
    socket.write(encode(command));
  });
}

/**
 * Returns nothing if the reply is incomplete, and throws if it is an error.
 * @param {Buffer} buffer
 * @param {number} start
 * @returns {{value: unknown, end: number} | undefined}
 */
function parse(buffer, start) {
  const lineEnd = buffer.indexOf("\r\n", start);
  if (lineEnd < 0) return;
  const [type, line] = [String.fromCharCode(buffer[start]), buffer.toString("utf8", start + 1, lineEnd)];
  let end = lineEnd + 2;
  if (type === "+" || type === ":") return { value: line, end };
  if (type !== "$" && type !== "*") throw new ReplyError(type === "-" ? line : "invalid reply");
  const length = Number(line);
  if (length < 0) return { value: null, end };
  if (type === "$") {
    if (buffer.length < end + length + 2) return;
    return { value: buffer.toString("utf8", end, end + length), end: end + length + 2 };
  }
  const value = [];
  while (value.length < length) {
    const element = parse(buffer, end);
    if (!element) return;
    value.push(element.value);
    end = element.end;
  }
  return { value, end };
}

module.exports = { ProofError, ReplyError, RespPool };
