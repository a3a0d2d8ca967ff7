"""Starts our broker or Apache Kafka with TLS and authentication, and generates the keys for both sides."""

import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .brokers import (
    KAFKA_SETTINGS,
    SETTINGS,
    SHORT_JVM,
    Broker,
    Missing,
    free_port,
    java_command,
    properties,
    strandline_binary,
    wait_for_port,
)
from .realm import Realm
from .waiting import until

# The password of every keystore here.
STORE = "store-secret"
LOGIN = "org.apache.kafka.common.security"
# A validator that accepts unsigned, client-generated tokens.
UNSIGNED = f"{LOGIN}.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
# The secret key for delegation tokens.
TOKEN_SECRET = "token-secret"
# The key names, and the subject alternative names in each key's certificate.
KEYS = {"server": "dns:localhost,ip:127.0.0.1", "other": "dns:elsewhere.example", "client": "dns:client"}
# The listener names and their security protocols.
LISTENERS = {
    "PLAINTEXT": "PLAINTEXT",
    "SSL": "SSL",
    "MUTUAL": "SSL",
    "OTHERNAME": "SSL",
    "SASL_SSL": "SASL_SSL",
    "SASL_PLAINTEXT": "SASL_PLAINTEXT",
    "SHORT": "SASL_PLAINTEXT",
}

# Extra listeners for when a Kerberos realm is available. `RENEWING` has a short session lifetime.
KERBEROS_LISTENERS = {"KERBEROS": "SASL_PLAINTEXT", "RENEWING": "SASL_PLAINTEXT"}
# The second rule's result is not a simple name, so the principal `stranger` is rejected.
KERBEROS_RULES = "RULE:[2:$1@$0](etl@.*)s/@.*/-job/U,RULE:[1:$1@$0](stranger@.*),DEFAULT"


def run(*command: str | Path) -> None:
    """Run a program, and show its output if it fails."""
    ran = subprocess.run([str(part) for part in command], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{command[0]} ended with {ran.returncode}:\n{ran.stdout}{ran.stderr}"


@dataclass(frozen=True)
class Keys:
    """A directory of keystores and PEM files, generated with Java's keytool."""

    directory: Path

    def make(self, name: str, names: str, kind: str = "PKCS12") -> Path:
        """Create a keystore with a self-signed certificate, and export the certificate as `NAME.pem`."""
        store = self.directory / f"{name}.{kind.lower()}"
        same = ("-keystore", store, "-storetype", kind, "-storepass", STORE, "-alias", name)
        subject = ("-dname", f"CN={name},OU=tests", "-ext", f"san={names}", "-keyalg", "EC", "-validity", "30")
        run("keytool", "-genkeypair", *same, "-keypass", STORE, *subject)
        run("keytool", "-exportcert", "-rfc", *same, "-file", self.pem(name))
        return store

    def trust(self, name: str, *trusted: str, kind: str = "PKCS12") -> Path:
        """Create a truststore with these certificates."""
        store = self.directory / f"{name}.{kind.lower()}"
        for alias in trusted:
            same = ("-keystore", store, "-storetype", kind, "-storepass", STORE)
            run("keytool", "-importcert", "-noprompt", *same, "-alias", alias, "-file", self.pem(alias))
        return store

    def pem(self, name: str) -> Path:
        """Return the path of a key's PEM certificate."""
        return self.directory / f"{name}.pem"

    def key(self, name: str, password: str | None = None) -> Path:
        """Write the private key of a PKCS12 store as PEM, encrypted if there is a password."""
        path = self.directory / f"{name}{'-locked' if password else ''}.key"
        secret = ["-passout", f"pass:{password}"] if password else ["-nodes"]
        store = self.directory / f"{name}.pkcs12"
        run("openssl", "pkcs12", "-in", store, "-nocerts", "-passin", f"pass:{STORE}", *secret, "-out", path)
        return path


@dataclass(frozen=True)
class SecureBroker:
    """A broker with a port for each listener."""

    broker: Broker
    keys: Keys
    ports: dict[str, int]

    def at(self, listener: str) -> str:
        """Return the address of a listener."""
        return f"localhost:{self.ports[listener]}"


def make_keys(directory: Path) -> Keys:
    """Create the keys of the brokers and of a client, and the truststores of both sides."""
    if shutil.which("keytool") is None:
        raise Missing("no keytool here: install a JDK of version 25 or later")
    directory.mkdir(parents=True)
    keys = Keys(directory)
    for name, names in KEYS.items():
        keys.make(name, names)
    keys.trust("clients", "client")
    keys.trust("clients-of-server", "server")
    return keys


def start_secure(directory: Path, keys: Keys, *, is_kafka: bool = True, realm: Realm | None = None) -> SecureBroker:
    """Start our broker or Apache Kafka with all listeners, using the same properties for either.

    The users `app`, `other` and `stranger` all have the password `secret`. Only `app` has SCRAM credentials.
    """
    directory.mkdir(parents=True)
    server, other, trust = (keys.directory / f"{name}.pkcs12" for name in ("server", "other", "clients"))
    protocols = LISTENERS | (KERBEROS_LISTENERS if realm else {})
    ports = {name: free_port() for name in protocols}
    controller, data_dir, log = free_port(), directory / "data", directory / "broker.log"
    listeners = [f"{name}://localhost:{port}" for name, port in ports.items()]
    plain = f'{LOGIN}.plain.PlainLoginModule required user_app="secret" user_other="secret" user_stranger="secret";'
    scram = f"{LOGIN}.scram.ScramLoginModule required;"
    token = f'{LOGIN}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";'
    settings = {
        **KAFKA_SETTINGS,
        **SETTINGS,
        "listeners": ",".join([*listeners, f"CONTROLLER://127.0.0.1:{controller}"]),
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{controller}",
        "listener.security.protocol.map": ",".join(
            [f"{name}:{protocol}" for name, protocol in protocols.items()] + ["CONTROLLER:PLAINTEXT"]
        ),
        "inter.broker.listener.name": "PLAINTEXT",
        "log.dirs": str(data_dir),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "allow.everyone.if.no.acl.found": "true",
        "ssl.keystore.location": str(server),
        "ssl.keystore.password": STORE,
        "ssl.keystore.type": "PKCS12",
        "listener.name.othername.ssl.keystore.location": str(other),
        "listener.name.othername.ssl.keystore.password": STORE,
        "listener.name.othername.ssl.keystore.type": "PKCS12",
        "listener.name.mutual.ssl.client.auth": "required",
        "listener.name.mutual.ssl.truststore.location": str(trust),
        "listener.name.mutual.ssl.truststore.password": STORE,
        "listener.name.mutual.ssl.truststore.type": "PKCS12",
        "delegation.token.secret.key": TOKEN_SECRET,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        "listener.name.short.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.short.plain.connections.max.reauth.ms": "1500",
    }
    for listener in ("sasl_ssl", "sasl_plaintext", "short"):
        settings[f"listener.name.{listener}.plain.sasl.jaas.config"] = plain
        settings[f"listener.name.{listener}.scram-sha-256.sasl.jaas.config"] = scram
        settings[f"listener.name.{listener}.scram-sha-512.sasl.jaas.config"] = scram
        settings[f"listener.name.{listener}.oauthbearer.sasl.jaas.config"] = token
        settings[f"listener.name.{listener}.oauthbearer.sasl.server.callback.handler.class"] = UNSIGNED
    if realm:
        settings["sasl.kerberos.service.name"] = "kafka"
        settings["sasl.kerberos.principal.to.local.rules"] = KERBEROS_RULES
        settings["listener.name.renewing.gssapi.connections.max.reauth.ms"] = "1500"
        for listener in map(str.lower, KERBEROS_LISTENERS):
            settings[f"listener.name.{listener}.sasl.enabled.mechanisms"] = "GSSAPI"
            settings[f"listener.name.{listener}.gssapi.sasl.jaas.config"] = realm.jaas("kafka/localhost")
    config = directory / "server.properties"
    config.write_text(properties(settings))
    users = [part for kind in ("256", "512") for part in ("-S", f"SCRAM-SHA-{kind}=[name=app,password=secret]")]
    binary = str(strandline_binary())
    storage = java_command("kafka.tools.StorageTool") if is_kafka else [binary]
    run(*storage, "format", "--standalone", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", config, *users)
    jvm = ("-Xmx512M", *SHORT_JVM, *([realm.java_option] if realm else []))
    environment = {**os.environ, **(realm.environment if realm else {})}
    serve = [*java_command("kafka.Kafka", jvm=jvm, log=log)] if is_kafka else [binary, "serve"]
    with (log.with_suffix(".out") if is_kafka else log).open("ab") as output:
        process = subprocess.Popen([*serve, str(config)], stdout=output, stderr=output, cwd=directory, env=environment)
    wait_for_port(ports["PLAINTEXT"], process, 200, log, host="localhost")
    if not is_kafka:
        # Our broker opens its ports before decrypting its keystores, which is slow in an unoptimized build.
        until("the broker is ready", lambda: "strandline is ready" in log.read_text(errors="replace"), 300)
    name = "Apache Kafka" if is_kafka else "strandline"
    return SecureBroker(Broker(name, f"localhost:{ports['PLAINTEXT']}", data_dir, log, process), keys, ports)


def rejection_message(error: BaseException) -> str:
    """Return an error's message with port numbers masked."""
    return re.sub(r":\d+", ":PORT", str(error))
