"""A vendor that refuses what is beyond its limit, and remembers what it has served."""

import json
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class Vendor:
    """Takes so many calls at a time, each of which takes `takes` seconds."""

    def __init__(self, slots=5, takes=0.02):
        self.slots, self.takes = slots, takes
        self.running = self.highest = self.refused = 0
        self.seen = Counter()
        self.served = Counter()
        self._lock = threading.Lock()
        self._server = _Server(("127.0.0.1", 0), _handler(self))
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def answer(self, path):
        with self._lock:
            self.running += 1
            self.highest = max(self.highest, self.running)
            is_refused = self.running > self.slots
            self.refused += is_refused
            self.seen[path] += 1
            tries = self.seen[path]
        try:
            if is_refused:
                return 429, {}
            time.sleep(self.takes)
            status, body = _answer(path, tries)
            with self._lock:
                self.served[path] += status == 200
            return status, body
        finally:
            with self._lock:
                self.running -= 1


def _answer(path, tries):
    match path.split("/"):
        case [*_, "contacts", "13"]:
            return 400, {"message": "no such property"}
        case [*_, "contacts", "7"] if tries == 1:
            return 503, {}
        case ["", "companies", _]:
            return 200, {"fetched": tries, "notes": "long " * 10_000}
        case ["", "hunter", "people"]:
            return 200, {"email": "jane@acme.example"}
        case ["", _, "people"]:
            return 404, {}
    return 200, {}


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 100

    def handle_error(self, *_):
        """Callers may hang up."""


def _handler(vendor):
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        wbufsize = -1

        def do_GET(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            status, body = vendor.answer(urlsplit(self.path).path)
            data = json.dumps(body).encode()
            self.send_response(status)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        do_PUT = do_POST = do_HEAD = do_GET

        def log_message(self, *_):
            pass

    return Handler
