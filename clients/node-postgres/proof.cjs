// Checks that a server knows the token, before it is sent without TLS. See docs/internals/cluster.md.
const { crypto } = require("./builtins.cjs");

const MAX_REPLY_BYTES = 256;
const REPLY_LINES = 11;
const ADDRESS = /\$\d+\r\n([0-9a-f.:]+)\r\n\$\d+\r\n(\d{1,5})\r\n/.source;
const PROOF = new RegExp(String.raw`^\*5\r\n${ADDRESS}${ADDRESS}\$64\r\n([0-9a-f]{64})\r\n$`);
// Only this much of an unproved server's error is logged.
const ERROR = /^-([A-Za-z ]{0,60})/;
const FORWARDED =
  "the server on this host has proved another connection than the hook's; " +
  "if a published port, tunnel or load balancer forwards to gcache, use TLS or end the url with ?forwarded=true";

/** @type {(cause: string) => string} */
const unproved = (cause) =>
  `the server has not proved that it knows the token (${cause}); check the address in url, and upgrade gcache first`;
/** @type {(ip?: string) => string} */
const canonical = (ip = "") => ip.replace(/^::ffff:(?=\d+\.)|%.*/g, "");

/** For one connection. */
class Challenge {
  #key;
  #nonce = crypto.randomBytes(16).toString("hex");
  #isForwarded;

  /**
   * @param {string} token
   * @param {boolean} isForwarded Accepts a local server that sees other addresses.
   */
  constructor(token, isForwarded) {
    this.#key = crypto.createHash("sha256").update(token).digest();
    this.#isForwarded = isForwarded;
    this.command = ["GCACHE.PROVE", this.#nonce, this.#sign(`gcache client ${this.#nonce}`).toString("hex")];
  }

  /** @param {string} message */
  #sign(message) {
    return crypto.createHmac("sha256", this.#key).update(message).digest();
  }

  /**
   * Empty if the server may get the token.
   * @param {string} reply
   * @param {{localAddress?: string, localPort?: number, remoteAddress?: string, remotePort?: number}} socket
   */
  failure(reply, { localAddress, localPort, remoteAddress, remotePort }) {
    const words = ERROR.exec(reply)?.[1].trim();
    if (words?.startsWith("LOADING")) return "gcache is not ready yet";
    if (words !== undefined) return words.startsWith("WRONGPASS") ? "WRONGPASS unknown token" : unproved(words);
    const fields = PROOF.exec(reply)?.slice(1) ?? [];
    const [proof, addresses] = [fields.pop(), fields.join(" ")];
    if (!proof) return unproved("invalid reply");
    const expected = this.#sign(`gcache server ${this.#nonce} ${addresses}`);
    if (!crypto.timingSafeEqual(Buffer.from(proof, "hex"), expected)) return unproved("wrong proof");
    // Another local user could relay the exchange to the real server. A remote peer may be a load balancer.
    const [peer, local] = [canonical(remoteAddress), canonical(localAddress)];
    const isLocal = !peer || peer.startsWith("127.") || peer === "::1" || peer === local;
    return isLocal && !this.#isForwarded && addresses !== `${peer} ${remotePort} ${local} ${localPort}` ? FORWARDED : "";
  }
}

/**
 * Whether further bytes could not make it a proof.
 * @param {string} reply
 */
function isComplete(reply) {
  const lines = reply.startsWith("*5\r\n") ? REPLY_LINES : 1;
  return reply.length > MAX_REPLY_BYTES || reply.split("\r\n").length > lines;
}

module.exports = { Challenge, isComplete };
