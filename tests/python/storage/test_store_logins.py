"""Object store logins: replaced tokens, the gcloud login file, and S3 redirects. All servers are on loopback."""

import json
import os
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from strandline._strandline import NativeObjects

USER_LOGIN = {"type": "authorized_user", "client_id": "id", "client_secret": "fake", "refresh_token": "fake"}


class Cloud(ThreadingHTTPServer):
    """A token endpoint that issues `token-1`, `token-2` and so on, and a store that accepts uploads."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.issued = 0
        self.revoked: set[str] = set()
        #: The token and the body of each upload.
        self.uploads: list[tuple[str, bytes]] = []
        #: The headers of a 301 response to every request, if set.
        self.redirect: dict[str, str] | None = None


class Handler(BaseHTTPRequestHandler):
    server: Cloud

    def respond(self, status: int, body: str = "", headers: dict[str, str] | None = None) -> None:
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), "ETag": "1", **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def do_POST(self) -> None:
        self.body()
        self.server.issued += 1
        token = f"token-{self.server.issued}"
        if "AssumeRoleWithWebIdentity" not in self.path:
            self.respond(200, json.dumps({"access_token": token, "expires_in": 3600}))
            return
        key = "<AccessKeyId>key</AccessKeyId><SecretAccessKey>fake</SecretAccessKey>"
        session = f"<SessionToken>{token}</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>"
        result = "AssumeRoleWithWebIdentityResult"
        self.respond(200, f"<R><{result}><Credentials>{key}{session}</Credentials></{result}></R>")

    def do_PUT(self) -> None:
        token = self.headers.get("x-amz-security-token") or self.headers["Authorization"].removeprefix("Bearer ")
        self.server.uploads.append((token, self.body()))
        self.respond(403 if token in self.server.revoked else 200)

    def do_GET(self) -> None:
        self.respond(301, "<Error><Code>PermanentRedirect</Code></Error>", self.server.redirect)


@contextmanager
def serving(certificate: Path | None = None) -> Iterator[Cloud]:
    with Cloud() as server:
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(autouse=True)
def home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """An empty home directory, and an environment without cloud credentials."""
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "CLOUDSDK_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A self-signed certificate with its key, because AWS's token endpoint must use TLS."""
    path = tmp_path_factory.mktemp("tls") / "server.pem"
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"]
    created = subprocess.run(["openssl", "req", "-x509", "-subj", "/CN=test", *key], capture_output=True, check=True)
    path.write_bytes(created.stdout)
    return path


@pytest.fixture(params=["s3", "az"])
def login(request: pytest.FixtureRequest, certificate: Path, home: Path) -> Iterator[tuple[Cloud, NativeObjects]]:
    """A cloud, and a store client that gets its tokens from that cloud."""
    identity = home / "identity"
    identity.write_text("fake")
    with serving(certificate) as cloud:
        url = f"https://127.0.0.1:{cloud.server_port}"
        options = {
            "s3": {"web_identity_token_file": str(identity), "role_arn": "role", "aws_endpoint_url_sts": url},
            "az": {
                "account_name": "a",
                "client_id": "c",
                "tenant_id": "t",
                "client_secret": "s",
                "authority_host": url,
            },
        }[request.param]
        options |= {"endpoint": url, "allow_invalid_certificates": "true"}
        yield cloud, NativeObjects(f"{request.param}://bucket/data", options)


def test_rejected_token_is_replaced_and_the_request_repeated(login: tuple[Cloud, NativeObjects]) -> None:
    cloud, store = login
    store.put("a", b"before")
    cloud.revoked.add("token-1")
    store.put("b", b"after")
    store.put("c", b"later")
    assert cloud.uploads == [
        ("token-1", b"before"),
        ("token-1", b"after"),
        ("token-2", b"after"),
        ("token-2", b"later"),
    ]


def test_request_is_repeated_only_once(login: tuple[Cloud, NativeObjects]) -> None:
    cloud, store = login
    cloud.revoked.update(f"token-{number}" for number in range(10))
    with pytest.raises(OSError, match="403"):
        store.put("a", b"denied")
    assert cloud.uploads == [("token-1", b"denied"), ("token-2", b"denied")]


def test_rejected_gcs_token_is_replaced_from_the_current_key_file(home: Path) -> None:
    generate = ["openssl", "genpkey", "-algorithm", "RSA"]
    key = subprocess.run(generate, capture_output=True, text=True, check=True).stdout
    account = home / "account.json"
    # A service account signs its own tokens, so there is no token endpoint.
    account.write_text(json.dumps({"private_key": key, "private_key_id": "1", "client_email": "fake"}))
    with serving() as cloud:
        endpoint = {"google_base_url": f"http://127.0.0.1:{cloud.server_port}", "allow_http": "true"}
        store = NativeObjects("gs://bucket/data", {"google_service_account": str(account), **endpoint})
        store.put("a", b"before")
        cloud.revoked.add(cloud.uploads[0][0])
        account.write_text(json.dumps({"private_key": key, "private_key_id": "2", "client_email": "fake"}))
        store.put("b", b"after")
    assert [token in cloud.revoked for token, _ in cloud.uploads] == [True, True, False]


# The next tests only open the store. A request would fetch the user's token from Google.
@pytest.mark.parametrize("source", ["home", "CLOUDSDK_CONFIG", "google_service_account"])
def test_gcloud_login_is_found_and_parsed(source: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = home / (".config/gcloud" if source == "home" else "elsewhere")
    directory.mkdir(parents=True)
    path = directory / "application_default_credentials.json"
    if source == "CLOUDSDK_CONFIG":
        monkeypatch.setenv(source, str(directory))
    options = {source: str(path)} if source == "google_service_account" else {}

    path.write_text(json.dumps(USER_LOGIN))
    assert NativeObjects("gs://bucket/data", options).resolved_options() == {
        "google_application_credentials": str(path)
    }

    path.write_text(json.dumps({"type": "authorized_user"}))
    with pytest.raises(ValueError, match=f"credentials in {path}.*missing field"):
        NativeObjects("gs://bucket/data", options)


def test_missing_google_credentials_suggest_gcloud() -> None:
    with pytest.raises(ValueError, match=r"gcloud auth application-default login.*GOOGLE_APPLICATION_CREDENTIALS"):
        NativeObjects("gs://bucket/data", {})


@pytest.mark.parametrize(
    ("headers", "advice"),
    [
        ({"x-amz-bucket-region": "eu-west-1"}, "not us-east-1: set the option aws_region=eu-west-1"),
        ({}, "not in region us-east-1 .*set the option aws_region"),
    ],
)
def test_redirect_to_another_region_names_the_option(headers: dict[str, str], advice: str) -> None:
    with serving() as cloud:
        cloud.redirect = headers
        options = {"endpoint": f"http://127.0.0.1:{cloud.server_port}", "access_key_id": "k", "secret_access_key": "s"}
        with pytest.raises(OSError, match=advice):
            NativeObjects("s3://bucket/data", options).names()
