"""Kerberos tests: our client against both brokers, and the Java client and kcat against our broker."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

import strandline as sl
from support.brokers import Missing, free_port, properties, strandline_binary
from support.realm import MISSING, NAME, Realm, skew
from support.secure import SecureBroker
from support.tools import Tools
from support.waiting import until

SASL = {"security_protocol": "SASL_PLAINTEXT"}


@pytest.fixture(autouse=True)
def realm(any_realm: Realm | None, monkeypatch: pytest.MonkeyPatch) -> Realm:
    """The Kerberos realm, configured through the environment for this process and its children."""
    if any_realm is None:
        raise Missing(MISSING)
    for name, value in any_realm.environment.items():
        monkeypatch.setenv(name, value)
    return any_realm


@pytest.fixture(params=["kafka", "strandline"])
def broker(request: pytest.FixtureRequest) -> SecureBroker:
    """Each of the two brokers, which have the same configuration."""
    return request.getfixturevalue(f"secure_{request.param}")  # type: ignore[no-any-return]


def user(address: str, **settings: Any) -> str:
    """Log in, and return the principal that the broker assigns to the client."""
    with sl.connect(address, **SASL, **settings) as client:
        return client.admin().create_delegation_token().owner


def refusal(address: str, **settings: Any) -> str:
    """Attempt a login that must fail, and return the error message."""
    with (
        sl.connect(address, **SASL, **settings) as client,
        pytest.raises(sl.errors.SaslAuthenticationFailedError) as error,
    ):
        client.admin().list_topics()
    return str(error.value)


def test_records_are_written_and_read_with_a_keytab(broker: SecureBroker, realm: Realm) -> None:
    with sl.connect(broker.at("KERBEROS"), **SASL, sasl_kerberos_keytab=realm.keytab("alice")) as client:
        client.create_topic("by-keytab")
        with client.producer() as producer:
            producer.send("by-keytab", "hello").result(60)
        with client.consumer("by-keytab", auto_offset_reset="earliest", stop_at_end=True) as consumer:
            assert [message.value for message in consumer] == [b"hello"]


def test_login_accepts_librdkafka_jaas_and_ticket_cache_settings(
    broker: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    at, cache = broker.at("KERBEROS"), realm.kinit("alice", tmp_path / "tickets")
    librdkafka = {
        "sasl.mechanisms": "GSSAPI",
        "sasl.kerberos.service.name": "kafka",
        "sasl.kerberos.keytab": str(realm.keytab("alice")),
        "sasl.kerberos.principal": f"alice@{NAME}",
    }
    by_cache = f'Krb5LoginModule required useTicketCache=true ticketCache="{cache}" serviceName="kafka";'
    assert user(at, config=librdkafka) == "User:alice"
    assert user(at, sasl_jaas_config=realm.jaas("alice")) == "User:alice"
    assert user(at, sasl_jaas_config=by_cache) == "User:alice"
    monkeypatch.setenv("KRB5CCNAME", str(cache))
    assert user(at) == "User:alice"


def test_principal_mapping_rules_determine_the_user(broker: SecureBroker, realm: Realm) -> None:
    assert user(broker.at("KERBEROS"), sasl_jaas_config=realm.jaas("etl/host")) == "User:ETL-JOB"


def test_principal_without_a_matching_rule_is_rejected(secure_strandline: SecureBroker, realm: Realm) -> None:
    refused = refusal(secure_strandline.at("KERBEROS"), sasl_jaas_config=realm.jaas("stranger"))
    assert f"no rule of sasl.kerberos.principal.to.local.rules has a user for stranger@{NAME}" in refused


def test_expired_tickets_are_renewed_from_the_keytab(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path
) -> None:
    with sl.connect(secure_strandline.at("RENEWING"), **SASL, sasl_kerberos_keytab=realm.keytab("brief")) as client:
        admin = client.admin()
        admin.list_topics()
        # This ticket expires after the client's first ticket, so its expiry implies that the client's has expired too.
        later = realm.kinit("brief", tmp_path / "tickets")
        until("it has expired", lambda: admin.describe_cluster() and not realm.run("klist", "-s", later, check=False))
        issued = realm.tickets_issued("brief")
        until("the client has a new one", lambda: admin.describe_cluster() and realm.tickets_issued("brief") > issued)
        assert admin.create_delegation_token().owner == "User:brief"
    # The Kerberos library still accepts a ticket during the second in which it expires.
    skew(later, 2)
    by_cache = f'Krb5LoginModule required useTicketCache=true ticketCache="{later}";'
    refused = refusal(secure_strandline.at("KERBEROS"), sasl_jaas_config=by_cache)
    assert "the Kerberos ticket has expired" in refused
    assert "run kinit again" in refused


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ("useKeyTab=true", "useKeyTab=true and no keyTab"),
        ('useKeyTab=true keytab="alice.keytab"', "the option keytab: it must be spelled keyTab"),
        ("useTicketCache=false", "useTicketCache=false and uses no keytab"),
    ],
)
def test_invalid_keytab_options_do_not_fall_back_to_ticket_cache(options: str, problem: str) -> None:
    with pytest.raises(sl.KafkaError, match=problem):
        sl.connect(f"localhost:{free_port()}", **SASL, sasl_jaas_config=f"Krb5LoginModule required {options};")


def test_a_ticket_for_a_rotated_key_is_replaced(realm: Realm, tmp_path: Path) -> None:
    keytab, port = tmp_path / "rotated.keytab", free_port()
    realm.run("kadmin.local", stdin=f"addprinc -randkey rotated/localhost\nktadd -k {keytab} rotated/localhost\n")
    config = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://localhost:{port}",
        "listener.name.sasl_plaintext.gssapi.sasl.jaas.config": f'Krb5LoginModule required keyTab="{keytab}";',
    }
    login = {"sasl_kerberos_keytab": realm.keytab("alice"), "sasl_kerberos_service_name": "rotated"}
    with sl.Cluster(config=config) as cluster, sl.connect(f"localhost:{port}", **SASL, **login) as client:
        client.create_topic("flights")
        cluster.brokers[0].stop()
        keytab.unlink()
        realm.run("kadmin.local", stdin=f"ktadd -k {keytab} rotated/localhost\n")
        cluster.brokers[0].start()
        assert "flights" in client.admin().list_topics()


def test_unrelated_login_errors_do_not_blame_the_keytab(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    at, keytab = secure_strandline.at("KERBEROS"), tmp_path / "locked.keytab"
    realm.run("kadmin.local", stdin=f"addprinc -randkey -allow_tix locked\nktadd -k {keytab} locked\n")
    assert "is locked or has expired" in refusal(at, sasl_kerberos_keytab=keytab)
    assert "keytab" not in refusal(at, sasl_jaas_config=realm.jaas("stranger"))
    monkeypatch.chdir(realm.directory)
    with sl.connect(at, **SASL, sasl_kerberos_keytab="alice.keytab") as client:
        monkeypatch.chdir(tmp_path)
        assert client.admin().create_delegation_token().owner == "User:alice"


def test_login_error_reports_a_wrong_host_name(broker: SecureBroker, realm: Realm) -> None:
    keytab, by_address = realm.keytab("alice"), broker.at("KERBEROS").replace("localhost", "127.0.0.1")
    refused = refusal(by_address, sasl_kerberos_keytab=keytab)
    assert "the KDC does not know the service kafka/127.0.0.1" in refused
    assert "connect by the host name" in refused
    assert user(by_address, sasl_kerberos_keytab=keytab, sasl_kerberos_domain_name="localhost") == "User:alice"
    # The KDC knows this service principal, but the broker's keytab has no key for it.
    refused = refusal(by_address, sasl_kerberos_keytab=keytab, sasl_kerberos_domain_name="elsewhere.test")
    assert "its keytab needs the current key of kafka/elsewhere.test" in refused
    assert broker.broker.name != "strandline" or "the ticket is for another service or host name" in refused


def test_login_error_reports_clock_skew(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    at, cache = secure_strandline.at("KERBEROS"), tmp_path / "tickets"
    monkeypatch.setenv("KRB5CCNAME", str(cache))
    skew(realm.kinit("alice", cache), 3600)
    assert "the clocks of this machine and the KDC differ too much" in refusal(at)
    # With a ticket for the broker in its cache, the client does not contact the KDC.
    skew(cache, 0)
    assert user(at) == "User:alice"
    skew(cache, 3600)
    assert "the clocks of the client and the broker differ too much" in refusal(at)


def test_login_error_reports_missing_credentials(secure_strandline: SecureBroker, realm: Realm, tmp_path: Path) -> None:
    at = secure_strandline.at("KERBEROS")
    assert "there is no Kerberos ticket" in refusal(at)
    refused = refusal(at, sasl_kerberos_keytab=realm.keytab("alice"), sasl_kerberos_principal="stranger")
    assert "alice.keytab has no valid key for stranger" in refused
    for path, problem in [(tmp_path / "none", "No such file"), (Path(__file__), "the file is not a keytab")]:
        with pytest.raises(sl.KafkaError, match=f"sasl.kerberos.keytab is {path}: {problem}"):
            sl.connect(at, **SASL, sasl_kerberos_keytab=path)
    with pytest.raises(sl.KafkaError, match=r"gssapi\.sasl\.jaas\.config names no keytab"):
        sl.Cluster(listeners="SASL_PLAINTEXT://127.0.0.1:0", inter_broker_listener_name="SASL_PLAINTEXT")


def test_login_error_reports_an_unreachable_kdc(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = (realm.directory / "krb5.conf").read_text().splitlines()
    closed = [f"kdc = 127.0.0.1:{free_port()}" if "kdc = 127" in line else line for line in lines]
    (tmp_path / "krb5.conf").write_text("\n".join(closed))
    monkeypatch.setenv("KRB5_CONFIG", str(tmp_path / "krb5.conf"))
    ran = status(secure_strandline, realm)
    assert (ran.returncode, "no KDC responds" in ran.stderr) == (1, True), ran.stderr


def status(broker: SecureBroker, realm: Realm) -> subprocess.CompletedProcess[str]:
    """Run `strandline cluster status` with a keytab, which logs in from a new process."""
    command = [str(strandline_binary()), "cluster", "status", "-b", broker.at("KERBEROS")]
    command += ["-X", "security.protocol=SASL_PLAINTEXT", "-X", f"sasl.kerberos.keytab={realm.keytab('alice')}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_login_error_reports_a_missing_gssapi_library(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert status(secure_strandline, realm).returncode == 0
    monkeypatch.setenv("STRANDLINE_GSSAPI_LIBRARY", str(tmp_path / "none.so"))
    ran = status(secure_strandline, realm)
    assert ran.returncode == 1
    assert f"the Kerberos library {tmp_path}/none.so cannot be loaded" in ran.stderr
    assert "install MIT Kerberos" in ran.stderr


def test_java_client_logs_in_with_kerberos(
    secure_strandline: SecureBroker, realm: Realm, tools: Tools, tmp_path: Path
) -> None:
    files = []
    for principal in ("alice", "stranger"):
        config = {"bootstrap.servers": secure_strandline.at("KERBEROS"), "security.protocol": "SASL_PLAINTEXT"}
        config |= {"sasl.kerberos.service.name": "kafka", "sasl.jaas.config": realm.jaas(principal)}
        config |= {"topic": "by-java", "group.id": "by-java", "auto.offset.reset": "earliest"}
        (tmp_path / principal).write_text(properties(config))
        files.append(str(tmp_path / principal))
    java, *arguments = tools.program("Logins", *files)
    ran = subprocess.run(
        [java, realm.java_option, *arguments], capture_output=True, text=True, timeout=200, check=False
    )
    assert ran.stdout.splitlines() == ["written and read", "SaslAuthenticationException"], ran.stderr


def test_kcat_logs_in(
    secure_strandline: SecureBroker, realm: Realm, tools: Tools, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not [*Path("/usr").glob("lib*/sasl2/libgssapiv2.so*"), *Path("/usr/lib").glob("*/sasl2/libgssapiv2.so*")]:
        raise Missing("kcat has no Kerberos here (Debian: apt-get install libsasl2-modules-gssapi-mit)")
    monkeypatch.setenv("KRB5CCNAME", str(realm.kinit("alice", tmp_path / "tickets")))
    common = ["-b", secure_strandline.at("KERBEROS"), "-t", "by-kcat", "-X", "security.protocol=SASL_PLAINTEXT"]
    common += ["-X", "sasl.kerberos.min.time.before.relogin=0"]
    tools.kcat("-P", *common, stdin=b"hello\n").ok()
    assert tools.kcat("-C", *common, "-e").ok().lines == ["hello"]


@pytest.mark.skipif(os.uname().sysname != "Linux", reason="other systems have only one loopback address")
def test_nodes_log_in_to_each_other(realm: Realm) -> None:
    config = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        "listener.name.controller.gssapi.sasl.jaas.config": realm.jaas("kafka/127.0.0.2"),
    }
    with sl.Cluster(brokers=2, listen="127.0.0.2:0", config=config) as cluster:
        assert cluster.create_topic("flights", replication_factor=2).describe().in_sync
    assert realm.tickets_issued("kafka/127.0.0.2") >= 2


def test_startup_warns_when_principal_is_missing_from_keytab(realm: Realm, tmp_path: Path) -> None:
    jaas = realm.jaas("kafka/localhost").replace('principal="kafka/localhost', 'principal="kafka/other')
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "inter.broker.listener.name": "SASL_PLAINTEXT",
        "log.dirs": tmp_path / "data",
        "listener.name.sasl_plaintext.gssapi.sasl.jaas.config": jaas,
    }
    (file := tmp_path / "server.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
    with subprocess.Popen([strandline_binary(), "serve", file], stdout=PIPE, stderr=PIPE, text=True) as node:
        ready = node.stdout.readline()
        node.kill()
        assert ready.startswith("strandline is ready")
        assert "has no key for kafka/other" in node.stderr.read()


def test_a_node_joins_by_its_host_name(realm: Realm, tmp_path: Path) -> None:
    voter, nodes = f"localhost:{free_port()}", []
    with ExitStack() as stack:
        for node, (roles, more) in enumerate([("broker,controller", f",CONTROLLER://{voter}"), ("broker", "")]):
            settings = {
                "process.roles": roles,
                "node.id": str(node),
                "log.dirs": str(tmp_path / f"data-{node}"),
                "listeners": f"PLAINTEXT://localhost:0{more}",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": f"0@{voter}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
                "listener.name.controller.gssapi.sasl.jaas.config": realm.jaas("kafka/localhost"),
            }
            (file := tmp_path / f"{node}.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
            subprocess.run([strandline_binary(), "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", file], check=True)
            nodes.append(stack.enter_context(subprocess.Popen([strandline_binary(), "serve", file], stdout=PIPE)))
            stack.callback(nodes[-1].kill)
            assert nodes[-1].stdout.readline().startswith(b"strandline is ready")


SLOW_EXIT = """
import contextlib, ctypes, fcntl, os, sys, strandline as sl
settings = {"security_protocol": "SASL_PLAINTEXT", "default_api_timeout_ms": 2000, "request_timeout_ms": 2000}
with contextlib.suppress(sl.errors.KafkaError):
    sl.Admin(sys.argv[1], sasl_kerberos_keytab=sys.argv[2], **settings).list_topics()
# After the destructors of all libraries, the exit waits to write to a full pipe.
os.write(1, bytes(fcntl.fcntl(1, fcntl.F_GETPIPE_SZ)))
libc = ctypes.CDLL(None)
libc.fdopen.restype = ctypes.c_void_p
libc.fputs(b"end", ctypes.c_void_p(libc.fdopen(os.dup(1), b"w")))
sys.exit(3)
"""


@pytest.mark.long
def test_process_exits_cleanly_while_a_login_waits_for_the_kdc(
    secure_strandline: SecureBroker, realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = [sys.executable, "-c", SLOW_EXIT, secure_strandline.at("KERBEROS"), str(realm.keytab("alice"))]
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        lines = (realm.directory / "krb5.conf").read_text().splitlines()
        changed = [f"kdc = 127.0.0.1:{silent.getsockname()[1]}" if "kdc = 127" in line else line for line in lines]
        (tmp_path / "krb5.conf").write_text("\n".join(changed))
        monkeypatch.setenv("KRB5_CONFIG", str(tmp_path / "krb5.conf"))
        with subprocess.Popen(command, stdout=PIPE) as program:
            # The Kerberos library times out after 18 s.
            with suppress(subprocess.TimeoutExpired):
                program.wait(26)
            output, _ = program.communicate(timeout=60)
    assert (program.returncode, output[-3:]) == (3, b"end")
