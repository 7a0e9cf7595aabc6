"""An HTTP stand-in for the DNS name of the nodes."""

import random
import threading
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Redirector:
    """Redirects each request to a random one of `base_urls()`, as round-robin DNS would. Fails it if there is none."""

    def __init__(self, host: str, base_urls: Callable[[], list[str]]) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if urls := base_urls():
                    self.send_response(HTTPStatus.TEMPORARY_REDIRECT)
                    self.send_header("Location", random.choice(urls) + self.path)
                else:
                    self.send_response(HTTPStatus.SERVICE_UNAVAILABLE)
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                pass

        self._server = ThreadingHTTPServer((host, 0), Handler)
        self.url = f"http://{host}:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
