"""A reverse proxy that ends TLS and serves one node below a path prefix, as an ingress does."""

import ssl
import subprocess
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PREFIX = "/kv"


def make_certificate(directory: Path) -> tuple[str, str]:
    """Returns the files of a self-signed certificate for loopback, and of its key."""
    certificate, key = str(directory / "tls.crt"), str(directory / "tls.key")
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(["openssl", "req", "-x509", "-days", "365", "-out", certificate, *new_key, *names], check=True, capture_output=True)
    return certificate, key


class Handler(BaseHTTPRequestHandler):
    server: "ReverseProxy"

    def forward(self) -> None:
        if not self.path.startswith(PREFIX + "/"):
            self.send_error(404)
            return
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = dict(self.headers) | {"X-Forwarded-For": self.client_address[0]}
        try:
            with closing(HTTPConnection(self.server.node, timeout=60)) as connection:
                connection.request(self.command, self.path.removeprefix(PREFIX), request, headers)
                response = connection.getresponse()
                body = response.read()
        except OSError:
            self.send_error(502)
            return
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name != "Transfer-Encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = forward

    def log_message(self, format: str, *args: object) -> None:
        pass


class ReverseProxy(ThreadingHTTPServer):
    request_queue_size = 64  # the page requests all of its scripts at once

    def __init__(self, node_url: str, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.node = node_url.removeprefix("http://")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*make_certificate(directory))
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def url(self, host: str) -> str:
        return f"https://{host}:{self.server_port}{PREFIX}"

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
