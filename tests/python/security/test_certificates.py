"""Real-world certificates and keys, generated with `openssl` and `keytool` in various formats and orders."""

import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.waiting import until

pytestmark = pytest.mark.peer

RSA = "-newkey rsa:2048 -nodes"
EC = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"


def openssl(directory: Path, command: str) -> None:
    """Run an `openssl` command in a directory."""
    subprocess.run(["openssl", *command.split()], check=True, capture_output=True, cwd=directory)


@pytest.fixture(scope="module", autouse=True)
def _has_openssl(needs: Callable[[str], None]) -> None:
    needs("openssl")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a root CA, an intermediate CA, and leaf certificates for `localhost` and `app`."""
    directory = tmp_path_factory.mktemp("certificates")
    (directory / "sub.cnf").write_text("basicConstraints=critical,CA:TRUE\n")
    openssl(directory, f"req -x509 {EC} -subj /CN=root -keyout root.key -out root.pem")
    openssl(directory, f"req {EC} -subj /CN=sub -keyout sub.key -out sub.csr")
    openssl(
        directory, "x509 -req -in sub.csr -CA root.pem -CAkey root.key -CAcreateserial -extfile sub.cnf -out sub.pem"
    )
    # Without -extfile the certificate has version 1.
    for name in ("localhost", "app"):
        openssl(directory, f"req {RSA} -subj /CN={name} -keyout {name}.key -out {name}.csr")
        openssl(directory, f"x509 -req -in {name}.csr -CA sub.pem -CAkey sub.key -CAcreateserial -out {name}.pem")
    return directory


@pytest.fixture(scope="module")
def mutual(made: Path) -> Iterator[sl.Cluster]:
    """A cluster that requires client certificates. The broker's own certificate chain is deliberately out of order."""
    store = made / "store.pem"
    store.write_text(
        "".join((made / name).read_text() for name in ("root.pem", "sub.pem", "localhost.key", "localhost.pem"))
    )
    keys: dict[str, Any] = {
        "ssl_keystore_location": store,
        "ssl_truststore_location": made / "root.pem",
        "ssl_client_auth": "required",
    }
    with sl.Cluster(listeners="SSL://localhost:0", **keys) as cluster:
        yield cluster


HUSH = {"ssl_key_password": "hush"}
SIGN = "openssl x509 -req -CA sub.pem -CAkey sub.key -CAcreateserial"
P12 = "openssl pkcs12 -export -in app.pem -inkey app.key -certfile sub.pem -passout pass:hush"

# Client keystore formats: the shell command that prints each keystore, and the extra client settings it needs.
FORMS: dict[str, tuple[str, dict[str, Any]]] = {
    "the key first": ("cat app.key app.pem sub.pem", {}),
    "the root first": ("cat root.pem sub.pem app.pem app.key", {}),
    "encrypted by OpenSSL 1": (
        "openssl rsa -traditional -aes256 -in app.key -passout pass:hush; cat app.pem sub.pem",
        HUSH,
    ),
    "encrypted by OpenSSL 3": ("openssl pkcs8 -topk8 -in app.key -passout pass:hush; cat app.pem sub.pem", HUSH),
    "windows": (r"printf '\xef\xbb\xbf'; cat app.key app.pem sub.pem | sed 's/$/\r/'", {}),
    "utf-16": ("cat app.key app.pem sub.pem | iconv -t UTF-16", {}),
    "text before the blocks": ("openssl x509 -text -in app.pem; cat sub.pem app.key", {}),
    "elliptic curve": (
        "openssl ecparam -name secp384r1 -genkey -out e.key; openssl req -new -key e.key -subj /CN=e -out e.csr;"
        f"{SIGN} -in e.csr; cat e.key sub.pem",
        {},
    ),
    "ed25519": (
        "openssl genpkey -algorithm ed25519 -out e.key; openssl req -new -key e.key -subj /CN=e -out e.csr;"
        f"{SIGN} -in e.csr; cat e.key sub.pem",
        {},
    ),
    "pkcs12": (f"{P12} -out x.p12; cat x.p12", {"ssl_keystore_password": "hush"}),
    "pkcs12 of OpenSSL 1": (f"{P12} -legacy -out x.p12; cat x.p12", {"ssl_keystore_password": "hush"}),
}


@pytest.mark.parametrize("form", FORMS)
def test_client_keystore_is_accepted_in_every_format(made: Path, mutual: sl.Cluster, form: str) -> None:
    script, settings = FORMS[form]
    subprocess.run(["sh", "-ec", f"({script}) > app.store"], check=True, capture_output=True, cwd=made)
    config: dict[str, Any] = {"security_protocol": "SSL", "ssl_ca_location": made / "root.pem", **settings}
    with sl.connect(mutual.bootstrap_servers, ssl_keystore_location=made / "app.store", **config) as client:
        assert client.admin().list_topics() == []


def test_certificates_and_keys_may_be_in_der(made: Path, mutual: sl.Cluster) -> None:
    for name in ("root", "app", "sub"):
        openssl(made, f"x509 -in {name}.pem -outform DER -out {name}.der")
    openssl(made, "rsa -in app.key -outform DER -out key.der")
    (made / "chain.der").write_bytes((made / "app.der").read_bytes() + (made / "sub.der").read_bytes())
    files = {"ssl_ca_location": "root.der", "ssl_certificate_location": "chain.der", "ssl_key_location": "key.der"}
    config: dict[str, Any] = {key: made / name for key, name in files.items()}
    with sl.connect(mutual.bootstrap_servers, security_protocol="SSL", **config) as client:
        assert client.admin().list_topics() == []


def test_jks_keystore_and_truststore_are_read(made: Path, mutual: sl.Cluster, needs: Callable[[str], None]) -> None:
    needs("keytool")
    openssl(made, "pkcs12 -export -in app.pem -inkey app.key -certfile sub.pem -passout pass:hush12 -out j.p12")
    store = "-importkeystore -srckeystore j.p12 -srcstorepass hush12 -destkeystore j.jks -deststoretype JKS"
    trust = "-importcert -noprompt -file root.pem -alias root -keystore trust.jks -storetype JKS"
    for command in (f"{store} -deststorepass hush12", f"{trust} -storepass hush12"):
        subprocess.run(["keytool", *command.split()], check=True, capture_output=True, cwd=made)
    config: dict[str, Any] = {"ssl_keystore_location": made / "j.jks", "ssl_keystore_password": "hush12"}
    trusted: dict[str, Any] = {"ssl_truststore_location": made / "trust.jks", "ssl_truststore_password": "hush12"}
    with sl.connect(mutual.bootstrap_servers, security_protocol="SSL", **config, **trusted) as client:
        assert client.admin().list_topics() == []


# Unusable certificates and keys: the `openssl` command that writes `r.pem` (and sometimes `r.key`), and the expected
# error.
UNUSABLE = {
    "rsa:1024": (
        "req -x509 -newkey rsa:1024 -nodes -subj /CN=a -keyout r.key -out r.pem",
        "RSA key has 1024 bits: generate one",
    ),
    "secp521r1": (
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:secp521r1 -nodes -subj /CN=a -keyout r.key -out r.pem",
        "curve secp521r1.*prime256v1",
    ),
    "ed448": ("req -x509 -newkey ed448 -nodes -subj /CN=a -keyout r.key -out r.pem", "type is Ed448.*Ed25519"),
    "another key": ("x509 -in app.pem -out r.pem", "its key does not match any of its certificates"),
    "a request": ("req -in app.csr -out r.pem", "it is a CERTIFICATE REQUEST"),
}


@pytest.mark.parametrize("case", UNUSABLE)
def test_unusable_certificate_or_key_raises_a_specific_error(made: Path, case: str) -> None:
    command, message = UNUSABLE[case]
    shutil.copy(made / "root.key", made / "r.key")
    openssl(made, command)
    config: dict[str, Any] = {"ssl_certificate_location": made / "r.pem", "ssl_key_location": made / "r.key"}
    with pytest.raises(sl.KafkaError, match=message):
        sl.connect("localhost:1", security_protocol="SSL", ssl_ca_location=made / "root.pem", **config)


def test_x509_v1_certificate_is_still_verified(made: Path, mutual: sl.Cluster) -> None:
    """The CA and hostname are verified even for X.509 version 1 certificates."""
    own: dict[str, Any] = {"ssl_certificate_location": made / "app.pem", "ssl_key_location": made / "app.key"}
    openssl(made, f"req -x509 {EC} -subj /CN=root -keyout false.key -out false.pem")
    port = mutual.bootstrap_servers.rpartition(":")[2]
    for servers, authority, message in [
        (f"localhost:{port}", "false.pem", "CA that is not trusted"),
        (f"127.0.0.1:{port}", "root.pem", r"not for 127\.0\.0\.1"),
    ]:
        config: dict[str, Any] = {"security_protocol": "SSL", "ssl_ca_location": made / authority, **own}
        with sl.connect(servers, **config) as client, pytest.raises(sl.errors.TlsError, match=message):
            client.admin().list_topics()


def certificate(directory: Path, name: str, hosts: str = "DNS:localhost,IP:127.0.0.1") -> Path:
    """Make a self-signed certificate, with its key in the same file."""
    key, path = directory / f"{name}.key", directory / f"{name}.pem"
    subject = ["-subj", f"/CN={name}", "-addext", f"subjectAltName={hosts}"]
    kind = ["-newkey", "rsa:2048", "-nodes", "-days", "2"]
    command = ["openssl", "req", "-x509", *kind, *subject, "-keyout", str(key), "-out", str(path)]
    subprocess.run(command, check=True, capture_output=True)
    path.write_text(path.read_text() + key.read_text())
    return path


def test_a_changed_certificate_is_used_without_a_restart(tmp_path: Path) -> None:
    first, second, store = certificate(tmp_path, "first"), certificate(tmp_path, "second"), tmp_path / "store.pem"
    store.write_text(first.read_text())
    keys = {"ssl_keystore_location": store, "ssl_truststore_location": store}
    with sl.Cluster(listeners="SSL://127.0.0.1:0", **keys) as cluster:
        port = int(cluster.bootstrap_servers.rpartition(":")[2])
        assert ssl.get_server_certificate(("127.0.0.1", port)) in first.read_text()
        store.write_text(second.read_text())
        until(
            "it has the new certificate", lambda: ssl.get_server_certificate(("127.0.0.1", port)) in second.read_text()
        )


def test_reloaded_certificate_without_the_advertised_host_warns(tmp_path: Path) -> None:
    store = certificate(tmp_path, "store")
    with sl.Cluster(
        listeners="SSL://127.0.0.1:0", ssl_keystore_location=store, ssl_truststore_location=store
    ) as cluster:

        def warns() -> bool:
            problem = cluster.metrics().to_polars().filter(name="strandline_node_problem", cause="certificate-unusable")
            return bool(problem["value"].item())

        assert not warns()
        certificate(tmp_path, "other", "DNS:kafka.example").replace(store)
        until("it warns", warns)
        certificate(tmp_path, "third").replace(store)
        until("the warning ends", lambda: not warns())


def test_listener_keystore_can_be_changed_with_alter_configs(tmp_path: Path) -> None:
    first, second, both = certificate(tmp_path, "first"), certificate(tmp_path, "second"), tmp_path / "both.pem"
    both.write_text(first.read_text() + second.read_text())
    keys = {"ssl_keystore_location": first, "ssl_truststore_location": both}
    key = "listener.name.ssl.ssl.keystore.location"
    with sl.Cluster(listeners="SSL://127.0.0.1:0", **keys) as cluster:
        port = int(cluster.bootstrap_servers.rpartition(":")[2])

        def wait_for_certificate(path: Path) -> None:
            until(f"it has {path}", lambda: ssl.get_server_certificate(("127.0.0.1", port)) in path.read_text())

        wait_for_certificate(first)
        config = {"security_protocol": "SSL", "ssl_ca_location": both}
        with sl.connect(cluster.bootstrap_servers, **config) as client:
            admin = client.admin()
            admin.alter_configs(broker=1, set={key: str(second)})
            wait_for_certificate(second)
            with pytest.raises(sl.KafkaError, match=r"none\.pem"):
                admin.alter_configs(broker=1, set={key: str(tmp_path / "none.pem")})
            with pytest.raises(sl.KafkaError, match="for each broker"):
                admin.alter_configs(all_brokers=True, set={key: str(first)})
            assert admin.describe_configs(broker=1)[key].value == str(second)
        # The static config still points to the first keystore, so the restart must use the dynamic config.
        first.unlink()
        cluster.brokers[0].stop()
        cluster.brokers[0].start()
        wait_for_certificate(second)


def test_required_client_certificate_authenticates_the_client(tmp_path: Path) -> None:
    server, client = certificate(tmp_path, "server"), certificate(tmp_path, "client")
    keys = {"ssl_keystore_location": server, "ssl_truststore_location": client, "ssl_client_auth": "required"}
    with sl.Cluster(listeners="SSL://127.0.0.1:0", **keys) as cluster:
        config = {"bootstrap_servers": cluster.bootstrap_servers, "security_protocol": "SSL", "ssl_ca_location": server}
        with sl.connect(**config, ssl_keystore_location=client) as known:
            assert known.admin().list_topics() == []
        with sl.connect(**config) as client, pytest.raises(sl.errors.TlsError, match="requires a client certificate"):
            client.admin().list_topics()
