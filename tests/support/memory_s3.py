"""A minimal in-memory S3 server on loopback. It serves any bucket name, and does not verify signatures."""

import contextlib
import json
import re
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

_METADATA_TTL = "x-aws-ec2-metadata-token-ttl-seconds"


class MemoryS3(ThreadingHTTPServer):
    """An S3 server that keeps objects in a dict, and can inject errors."""

    request_queue_size = 128

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'http' if tls is None else 'https'}://127.0.0.1:{self.server_address[1]}"
        #: The number of requests for instance metadata.
        self.metadata_requests = 0
        self.objects: dict[str, bytes] = {}
        #: The access key ID and the region of each request.
        self.signers: list[tuple[str, str]] = []
        #: The access key IDs that are rejected.
        self.expired: set[str] = set()
        #: The number of upcoming requests to fail with status 503.
        self.unavailable = 0
        self.lock = threading.Lock()

    def options(self, key: str = "first") -> dict[str, str]:
        """Return store options with a fake access key."""
        return {"aws_endpoint": self.url, "aws_access_key_id": key, "aws_secret_access_key": "fake"}


class _Handler(BaseHTTPRequestHandler):
    server: MemoryS3

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with self.server.lock:
            login = self.instance_metadata() or self.credentials() or self.sso()
            status, content = login or self.rejection() or self.role(body) or self.execute(body)
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", "1")
        if ttl := self.headers[_METADATA_TTL]:
            self.send_header(_METADATA_TTL, ttl)
        with contextlib.suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else content)

    def instance_metadata(self) -> tuple[int, bytes] | None:
        """Serve `/latest/` like the instance metadata service, whose access key ID is `machine`."""
        if not self.path.startswith("/latest/"):
            return None
        self.server.metadata_requests += 1
        if not self.path.endswith("/machine"):
            # This is both the session token and the name of the instance's role.
            return 200, b"machine"
        key = {"Code": "Success", "AccessKeyId": "machine", "SecretAccessKey": "fake", "Token": "fake"}
        return 200, json.dumps({**key, "Expiration": "2099-01-01T00:00:00Z"}).encode()

    def credentials(self) -> tuple[int, bytes] | None:
        """Serve `/credentials` like a container credential endpoint, deriving the access key ID from the token."""
        if self.path != "/credentials":
            return None
        key = {"AccessKeyId": f"key-for-{self.headers['Authorization']}", "SecretAccessKey": "fake"}
        return 200, json.dumps({**key, "Token": "fake", "Expiration": "2099-01-01T00:00:00Z"}).encode()

    def sso(self) -> tuple[int, bytes] | None:
        """Serve SSO's GetRoleCredentials, deriving the access key ID from the role and the token."""
        url = urlsplit(self.path)
        if url.path != "/federation/credentials":
            return None
        key = f"{dict(parse_qsl(url.query))['role_name']}-for-{self.headers['x-amz-sso_bearer_token']}"
        role = {"accessKeyId": key, "secretAccessKey": "fake", "sessionToken": "fake", "expiration": 4_070_908_800_000}
        return 200, json.dumps({"roleCredentials": role}).encode()

    def role(self, body: bytes) -> tuple[int, bytes] | None:
        """Serve STS's AssumeRole, deriving the access key ID from the role and the caller's key."""
        if not body.startswith(b"Action=AssumeRole&"):
            return None
        role = dict(parse_qsl(body.decode()))["RoleArn"].rpartition("/")[2]
        caller, _ = self.server.signers.pop()
        credentials = (
            f"<Credentials><AccessKeyId>{role}-for-{caller}</AccessKeyId><SecretAccessKey>fake</SecretAccessKey>"
            "<SessionToken>fake</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>"
        )
        return (
            200,
            f"<AssumeRoleResponse><AssumeRoleResult>{credentials}</AssumeRoleResult></AssumeRoleResponse>".encode(),
        )

    def rejection(self) -> tuple[int, bytes] | None:
        [(key, region)] = re.findall(r"Credential=([^/]+)/\d+/([^/]+)/", self.headers["Authorization"])
        self.server.signers.append((key, region))
        if key in self.server.expired:
            return 400, b"<Error><Code>ExpiredToken</Code></Error>"
        if self.server.unavailable:
            self.server.unavailable -= 1
            return 503, b"<Error><Code>SlowDown</Code></Error>"
        return None

    def execute(self, body: bytes) -> tuple[int, bytes]:
        objects = self.server.objects
        url = urlsplit(self.path)
        name = unquote(url.path[1:].partition("/")[2])
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        if "list-type" in query:
            return 200, self.listing(query.get("prefix", ""), query.get("start-after", ""))
        if "delete" in query:
            rows = ""
            for deleted in re.findall("<Key>(.*?)</Key>", body.decode()):
                objects.pop(deleted, None)
                rows += f"<Deleted><Key>{deleted}</Key></Deleted>"
            return 200, f"<DeleteResult>{rows}</DeleteResult>".encode()
        if self.command != "PUT":
            return (200, objects[name]) if name in objects else (404, b"")
        if "If-None-Match" in self.headers and name in objects:
            return 412, b""
        objects[name] = body
        return 200, b""

    def listing(self, prefix: str, after: str) -> bytes:
        rows = ""
        for name, content in sorted(self.server.objects.items()):
            if name.startswith(prefix) and name > after:
                modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
                rows += f"<Contents><Key>{name}</Key><Size>{len(content)}</Size>{modified}</Contents>"
        return f"<ListBucketResult>{rows}</ListBucketResult>".encode()

    do_GET = do_HEAD = do_PUT = do_POST = serve  # noqa: N815


@contextlib.contextmanager
def memory_s3(tls: ssl.SSLContext | None = None) -> Iterator[MemoryS3]:
    """Run the server."""
    with MemoryS3(tls) as server:
        serving = threading.Thread(target=server.serve_forever, args=(0.05,))
        serving.start()
        try:
            yield server
        finally:
            server.shutdown()
            serving.join()
