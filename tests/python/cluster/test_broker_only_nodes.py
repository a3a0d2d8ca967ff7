"""A broker-only node with Kafka's usual settings fetches its metadata from a dedicated controller."""

import shutil
import subprocess
from pathlib import Path

import pytest

import strandline as sl
from support import chaos
from support.nodes import CLUSTER_ID, PATIENCE, Ours, on_loopback
from support.secure import LOGIN, run
from support.waiting import until


class SingleRole(Ours):
    """A controller or a broker, with only that role's listener."""

    def defaults(self) -> dict[str, str]:
        return {"process.roles": "controller"}

    def listeners(self, votes: bool) -> list[str]:
        client, controller = super().listeners(votes)
        return [controller] if votes else [client]


class WithControllerListener(SingleRole):
    """A broker that also has a controller listener, so the controller pushes metadata to it."""

    def listeners(self, votes: bool) -> list[str]:
        return super().listeners(votes) if votes else Ours.listeners(self, votes)


@pytest.mark.parametrize("kind", [SingleRole, WithControllerListener])
def test_a_clean_restart_causes_no_quorum_warnings(tmp_path: Path, kind: type[Ours]) -> None:
    with chaos.running(tmp_path, kind, places=on_loopback(2), voters=[0]) as nodes:
        controller, broker = nodes.all
        broker.stop()
        nodes.start(broker)

        log = controller.log.read_text()
        assert "cannot reach a controller" not in log
        assert "rejected a quorum request" not in log


def test_a_broker_with_the_wrong_cluster_id_exits_with_that_error(tmp_path: Path) -> None:
    with chaos.running(tmp_path, SingleRole, places=on_loopback(2), voters=[0]) as nodes:
        broker = nodes.all[1]
        broker.kill()
        shutil.rmtree(broker.data_dir)
        run(*(part.replace(CLUSTER_ID, "b3RoZXItY2x1c3Rlci1pZA") for part in broker.format_command()))

        command = [broker.program(), "serve", str(broker.config)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert "INCONSISTENT_CLUSTER_ID" in result.stderr


def test_a_broker_without_a_keystore_fetches_a_snapshot_from_a_secured_controller(tmp_path: Path) -> None:
    certificate = tmp_path / "certificate.pem"
    keystore = tmp_path / "keystore.pem"
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", keystore]
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", "-x509", "-subj", "/CN=controller", "-out", certificate, *key, *extensions)
    keystore.write_text(keystore.read_text() + certificate.read_text())

    class Secured(SingleRole):
        def defaults(self) -> dict[str, str]:
            settings = super().defaults()
            login = f'{LOGIN}.plain.PlainLoginModule required username="node" password="secret"'
            if self.number == 0:
                login += ' user_node="secret"'
                settings["sasl.enabled.mechanisms"] = "PLAIN"
                settings["ssl.keystore.type"] = "PEM"
                settings["ssl.keystore.location"] = str(keystore)
                settings["metadata.log.max.record.bytes.between.snapshots"] = "1"
            settings["listener.name.controller.plain.sasl.jaas.config"] = f"{login};"
            return settings

    shared = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(certificate),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:node;User:ANONYMOUS",
    }
    with chaos.running(tmp_path, Secured, shared, places=on_loopback(2), voters=[0]) as nodes:
        controller, broker = nodes.all
        with sl.connect(broker.place.address) as client:
            client.create_topic("orders", 1, 1)
        snapshots = "__cluster_metadata-0/*.checkpoint"
        until("the controller has a snapshot", lambda: any(controller.data_dir.glob(snapshots)))

        broker.stop()
        shutil.rmtree(broker.data_dir / "__cluster_metadata-0")
        nodes.start(broker)
        assert any(broker.data_dir.glob(snapshots))
        assert "orders" in chaos.admin(broker.place.address).list_topics(timeout=PATIENCE).topics
