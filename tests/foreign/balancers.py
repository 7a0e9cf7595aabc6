"""Mock load balancers and a mock DNS server on loopback addresses."""

import contextlib
import http.server
import json
import socket
import socketserver
import struct
import threading

HOSTS = ["127.77.0.5", "127.77.0.6", "127.77.0.7"]
SILENT = None
VALUE = "7"
# How soon a server notices `shutdown`.
POLL_SECONDS = 0.01
WAIT_SECONDS = 60


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=(POLL_SECONDS,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextlib.contextmanager
def refusing():
    """Yields the URL of a port that is reserved but not listening."""
    with socket.socket() as reserved:
        reserved.bind((HOSTS[0], 0))
        yield "http://{}:{}".format(*reserved.getsockname())


class Balancer(socketserver.ThreadingTCPServer):
    """Answers its n-th request with the n-th status, and repeats the last. SILENT waits for the client to close.

    A pair of a status and a body replaces the whole response.
    It answers only once each balancer in `after` has received a request.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, statuses, address=(HOSTS[0], 0), tls=None, after=()):
        super().__init__(address, Handler)
        self.url = "http://{}:{}".format(*self.server_address)
        self.statuses, self.tls, self.after = statuses, tls, after
        self.was_requested = threading.Event()
        self.lock = threading.Lock()
        self.hosts = []  # The Host header of each request.
        self.held = set()  # The positions of the silent requests that are still open.
        self.held_at_answer = set()
        self.invalidated = set()

    def finish_request(self, request, client_address):
        # Clients close the attempts that they no longer need, and reject certificates.
        with contextlib.suppress(OSError):
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self.tls.wrap_socket(request, server_side=True) if self.tls else request as stream:
                super().finish_request(stream, client_address)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.respond(VALUE)

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        keys = request.get("keys") or request["keys_base64"]
        self.respond(json.dumps({"results": [{"status": 204} for _ in keys]}), keys)

    def respond(self, body, keys=()):
        server = self.server
        for other in server.after:
            other.was_requested.wait(WAIT_SECONDS)
        with server.lock:
            position = len(server.hosts)
            server.hosts.append(self.headers["Host"])
            status = server.statuses[min(position, len(server.statuses) - 1)]
            if status is SILENT:
                server.held.add(position)
            elif status == 200:
                server.invalidated.update(keys)
                server.held_at_answer |= server.held
        server.was_requested.set()
        if status is SILENT:
            with contextlib.suppress(OSError):
                self.rfile.read()
            with server.lock:
                server.held.remove(position)
            self.close_connection = True
            return
        if isinstance(status, tuple):
            status, body = status
        self.wfile.write(f"HTTP/1.1 {status} Mock\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


class DnsHandler(socketserver.BaseRequestHandler):
    """Answers every A query with HOSTS, and other queries with no records (RFC 1035, section 4.1)."""

    def handle(self):
        query, server = self.request
        question = query[12 : query.index(b"\0", 12) + 5]
        ips = HOSTS if question.endswith(b"\0\1\0\1") else []
        header = query[:2] + struct.pack("!5H", 0x8580, 1, len(ips), 0, 0)
        records = b"".join(struct.pack("!3HIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(ip) for ip in ips)
        server.sendto(header + question + records, self.client_address)
