"""A real Kubernetes API server accepts the manifest. It runs in a network namespace that has only loopback."""

import json
import secrets
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.apart import apart, run
from support.brokers import Missing, wait_for_port
from support.pods import NAMESPACE, manifest
from support.waiting import until

PROGRAMS = ROOT / ".peers/kubernetes/bin"
ETCD_PORT = 2379
API_PORT = 6443


@dataclass
class ApiClient:
    tls: ssl.SSLContext
    token: str

    def request(self, method: str, path: str, body: str | None = None) -> tuple[int, str]:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        with closing(HTTPSConnection("127.0.0.1", API_PORT, timeout=60, context=self.tls)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            assert response.getheader("Warning") is None
            return response.status, response.read().decode()

    def create(self, item: dict[str, Any]) -> str | None:
        """Create an object, and return the server's error, if any."""
        group = "api/v1" if item["apiVersion"] == "v1" else f"apis/{item['apiVersion']}"
        scope = "" if item["kind"] == "Namespace" else f"/namespaces/{NAMESPACE}"
        path = f"/{group}{scope}/{item['kind'].lower()}s?fieldValidation=Strict"
        status, body = self.request("POST", path, json.dumps(item))
        return None if status == 201 else body


@contextmanager
def api_server(directory: Path) -> Iterator[ApiClient]:
    if not (PROGRAMS / "kube-apiserver").exists():
        raise Missing("kube-apiserver is not installed: `make soak` installs it with micromamba")

    run("ip", "link", "set", "lo", "up")
    run("openssl", "genrsa", "-out", str(directory / "accounts.key"), "2048")
    token = secrets.token_hex()
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    api_flags = [
        f"--etcd-servers=http://127.0.0.1:{ETCD_PORT}",
        f"--secure-port={API_PORT}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--cert-dir=.",
        "--token-auth-file=tokens.csv",
        "--service-account-issuer=https://127.0.0.1",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    ]

    with ExitStack() as stack:
        for program, flags, port in [("etcd", [], ETCD_PORT), ("kube-apiserver", api_flags, API_PORT)]:
            log = directory / f"{program}.log"
            output = stack.enter_context(log.open("w"))
            process = subprocess.Popen([PROGRAMS / program, *flags], cwd=directory, env={}, stderr=output)
            stack.enter_context(process)
            stack.callback(process.kill)
            wait_for_port(port, process, 120, log)

        client = ApiClient(ssl.create_default_context(cafile=directory / "apiserver.crt"), token)
        until("the API server is ready", lambda: client.request("GET", "/readyz")[0] == 200, 120)
        yield client


def core_object(kind: str, name: str, **fields: object) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


@pytest.mark.long
@apart
def test_the_api_server_accepts_the_manifest_and_its_pods(tmp_path: Path) -> None:
    objects = manifest()
    with api_server(tmp_path) as api:
        namespace = core_object("Namespace", NAMESPACE)
        namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "restricted"}
        for item in [namespace, core_object("ServiceAccount", "default"), *objects.values()]:
            assert api.create(item) is None

        # Templates are fully validated only when a controller creates objects from them.
        [claim] = objects["StatefulSet"]["spec"]["volumeClaimTemplates"]
        pod = objects["StatefulSet"]["spec"]["template"]["spec"]
        pod["volumes"] = [{"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "claim"}}]
        assert api.create(core_object("PersistentVolumeClaim", "claim", spec=claim["spec"])) is None
        assert api.create(core_object("Pod", "valid", spec=pod)) is None

        misspelled = core_object("Pod", "misspelled", spec=pod | {"enableServiceLink": False})
        assert "unknown field" in str(api.create(misspelled))
        as_root = core_object("Pod", "root", spec=pod | {"securityContext": {}})
        assert "violates PodSecurity" in str(api.create(as_root))
