"""An engine's HTTP API that reports three quarters of every prompt as cached."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PROMPT = list(range(64))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.respond("application/json", json.dumps({"data": [{"id": "m"}]}))

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        usage = {"prompt_tokens": len(PROMPT), "completion_tokens": 1, "prompt_tokens_details": {"cached_tokens": len(PROMPT) * 3 // 4}}
        events = [json.dumps({"choices": [{"text": "hi"}]}), json.dumps({"choices": [], "usage": usage}), "[DONE]"]
        self.respond("text/event-stream", "".join(f"data: {event}\n\n" for event in events))

    def respond(self, content_type: str, body: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


class Engine(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
