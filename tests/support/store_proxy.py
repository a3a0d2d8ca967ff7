"""A fault-injecting HTTP proxy on loopback, placed in front of an S3 store or an Iceberg catalog."""

import contextlib
import enum
import http.client
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class Fault(enum.Enum):
    """A fault to apply to a request."""

    NONE = enum.auto()
    #: Delay the request by `StoreProxy.delay`.
    SLOW = enum.auto()
    #: Respond with status 503 without forwarding the request.
    REFUSED = enum.auto()
    #: Forward the request, then close the connection instead of responding.
    RESPONSE_LOST = enum.auto()
    #: Close the connection halfway through the request body, or halfway through the response if the request has no
    #: body.
    CUT = enum.auto()
    #: Block until `StoreProxy.recover` is called, then close the connection.
    HANGS = enum.auto()


class StoreProxy(ThreadingHTTPServer):
    """The proxy server. It preserves the Host header, so that request signatures stay valid."""

    request_queue_size = 128

    def __init__(self, store: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.store = urlsplit(store).netloc
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        #: Chooses a request's fault from its method and its path, including the query string.
        self.choose: Callable[[str, str], Fault] = lambda _method, _path: Fault.NONE
        #: The delay of a `Fault.SLOW` request, in seconds.
        self.delay = 0.0
        #: The access key IDs and tokens to reject as expired.
        self.expired: set[str] = set()
        #: Request counts by fault, and the number of requests sent with an expired key.
        self.faults: Counter[Fault] = Counter()
        self.with_expired_key = 0
        #: The total size of all request bodies, and the size of the largest, in bytes.
        self.uploaded = 0
        self.largest = 0
        #: Upload bandwidth shared by all requests, in bytes per second, or `None` for no limit.
        self.uplink: float | None = None
        self.link = threading.Lock()
        self.recovered = threading.Event()

    def fail(self, fault: Fault) -> None:
        """Apply this fault to all subsequent requests."""
        self.choose = lambda _method, _path: fault

    def recover(self) -> None:
        """Stop injecting faults, and release all blocked requests."""
        self.fail(Fault.NONE)
        waiting, self.recovered = self.recovered, threading.Event()
        waiting.set()

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore clients that have closed their connection."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: StoreProxy

    def forward(self) -> None:
        proxy, recovered = self.server, self.server.recovered
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        proxy.uploaded += len(body)
        proxy.largest = max(proxy.largest, len(body))
        if body and proxy.uplink:
            with proxy.link:
                recovered.wait(len(body) / proxy.uplink)
        key = re.search(r"(?:Credential=|Bearer )([^/]+)", self.headers.get("Authorization", ""))
        if key and key[1] in proxy.expired:
            proxy.with_expired_key += 1
            return self.refuse(400, "ExpiredToken")
        if key and key[0].startswith("Bearer"):
            # Strip the bearer token, which only the proxy checks.
            del self.headers["Authorization"]
        fault = proxy.choose(self.command, self.path)
        proxy.faults[fault] += 1
        if fault is Fault.REFUSED:
            return self.refuse(503, "ServiceUnavailable")
        if fault is Fault.SLOW:
            recovered.wait(proxy.delay)
        self.close_connection = fault in (Fault.HANGS, Fault.RESPONSE_LOST, Fault.CUT)
        if fault is Fault.HANGS:
            recovered.wait()
            return None
        with contextlib.closing(http.client.HTTPConnection(proxy.store, timeout=30)) as store:
            if fault is Fault.CUT and body:
                return store.request(self.command, self.path, body[: len(body) // 2], dict(self.headers))
            store.request(self.command, self.path, body, dict(self.headers))
            response = store.getresponse()
            content = response.read()
        if fault is Fault.RESPONSE_LOST:
            return None
        headers = {name.lower(): value for name, value in response.getheaders()}
        headers.pop("transfer-encoding", None)
        headers.setdefault("content-length", str(len(content)))
        return self.respond(response.status, headers, content[: len(content) // 2] if fault is Fault.CUT else content)

    def refuse(self, status: int, code: str) -> None:
        content = f"<Error><Code>{code}</Code></Error>".encode()
        self.respond(status, {"content-length": str(len(content))}, b"" if self.command == "HEAD" else content)

    def respond(self, status: int, headers: dict[str, str], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815


@contextlib.contextmanager
def store_proxy(store: str) -> Iterator[StoreProxy]:
    """Run a proxy for the store at this URL."""
    with StoreProxy(store) as proxy:
        serving = threading.Thread(target=proxy.serve_forever, args=(0.05,))
        serving.start()
        try:
            yield proxy
        finally:
            proxy.recover()
            proxy.shutdown()
            serving.join()
