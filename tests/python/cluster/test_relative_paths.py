"""A relative path is resolved when it is passed, so changing the working directory later has no effect."""

import os
import pickle
from pathlib import Path
from typing import Any

import pytest

import strandline as sl


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    # The name contains a comma on purpose, because `log.dirs` is a comma-separated list.
    project = tmp_path / "Smith, Ann"
    (project / "plots").mkdir(parents=True)
    monkeypatch.chdir(project)
    return project


@pytest.mark.parametrize(
    "options",
    [{"data_dir": "shop"}, {"data_dir": "shop", "brokers": 2}, {"log_dirs": "shop"}, {"config": {"log.dir": "./shop"}}],
    ids=str,
)
def test_cluster_and_fork_directories_are_unaffected_by_chdir(project: Path, options: dict[str, Any]) -> None:
    with sl.Cluster(**options) as cluster, cluster.fork("copy") as fork:
        os.chdir("plots")
        cluster.producer().send("orders", "tea").result()
        fork.producer().send("orders", "tea").result()

    assert os.listdir() == []
    for name in ("shop", "copy"):
        with sl.open_cluster(project / name) as client:
            assert client.topic("orders").record_count == 1


def test_a_cluster_outlives_the_working_directory(project: Path) -> None:
    os.chdir("plots")
    with sl.Cluster("../shop") as cluster:
        os.chdir(project)
        os.rmdir("plots")
        assert cluster.producer().send("orders", "tea").result().offset == 0
        assert cluster.data_dir == project / "shop"


def test_open_log_and_pickled_scans_are_unaffected_by_chdir() -> None:
    with sl.Cluster("shop") as cluster:
        cluster.producer().send("orders", "tea").result()
    log = sl.open_log("shop")
    pickled = pickle.dumps(log.topic("orders").scan())

    os.chdir("plots")
    assert log.topic("orders").record_count == 1
    assert pickle.loads(pickled).to_pyarrow().num_rows == 1


@pytest.mark.parametrize("key", ["ssl_ca_location", "ssl_cafile", "ssl.truststore.location"])
def test_relative_ca_file_is_unaffected_by_chdir(key: str) -> None:
    with sl.Cluster(tls=True) as cluster:
        Path("ca.pem").write_text(cluster.client_config()["ssl_truststore_certificates"])
        with sl.connect(cluster.bootstrap_servers, security_protocol="SSL", config={key: "ca.pem"}) as client:
            os.chdir("plots")
            assert client.producer().send("orders", "tea").result().offset == 0


@pytest.mark.filterwarnings("ignore:the client will not authenticate")
def test_a_pickled_client_contains_the_resolved_keytab(project: Path) -> None:
    jaas = 'com.sun.security.auth.module.Krb5LoginModule required keyTab="FILE:app.keytab" principal="a\\"b";'
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers, sasl_jaas_config=jaas) as client:
        resolved = str(project / "app.keytab").replace("\\", "\\\\")
        assert jaas.replace("app.keytab", resolved).encode() in pickle.dumps(client)
