"""Credentials and outages, with fake credentials, a temporary home directory and an S3 mock on loopback."""

import hashlib
import json
import os
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import deltalake
import pyarrow.parquet
import pytest

import strandline as sl
from strandline.errors import KafkaStorageError
from strandline.export._delta_options import DeltaOptions
from support.lakes import Lake
from support.memory_s3 import MemoryS3, memory_s3
from support.waiting import until

URL = "s3://shop/events"


@pytest.fixture(autouse=True)
def s3(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryS3]:
    """Scrub the environment, and direct all requests to the mock."""
    for name in list(os.environ):
        if name.upper().startswith("AWS_") or name.upper().endswith("_PROXY"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    (tmp_path / ".aws").mkdir()
    with memory_s3() as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
        # If deltalake ever gets no credentials, its fallback must stay on loopback too.
        monkeypatch.setenv("AWS_METADATA_ENDPOINT", server.url)
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.url)
        yield server


def write_profile(key: str, profile: str = "default") -> None:
    draft = Path.home() / "draft"
    draft.write_text(f"[{profile}]\naws_access_key_id = {key}\naws_secret_access_key = fake\n")
    draft.replace(Path.home() / ".aws/credentials")


def write_process(source: str) -> None:
    script = Path.home() / "log in.py"
    script.write_text(source)
    (Path.home() / ".aws/config").write_text(f'[default]\ncredential_process = "{sys.executable}" -S "{script}"\n')


def printing(key: str, expiration: str = "2999-01-01T00:00:00+00:00") -> str:
    output = {"Version": 1, "AccessKeyId": key, "SecretAccessKey": "fake", "Expiration": expiration}
    return f"print({json.dumps(output)!r})"


def test_the_environment_overrides_a_profile_unless_an_option_selects_it(
    s3: MemoryS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_profile("profile", "work")
    (Path.home() / ".aws/config").write_text("[profile work]\nregion = eu-north-1\n")
    monkeypatch.setenv("AWS_PROFILE", "work")
    sl.Cluster(URL).close()
    assert set(s3.signers) == {("profile", "eu-north-1")}
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "environment")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "fake")
    sl.open_log(URL)
    assert s3.signers[-1] == ("environment", "eu-north-1")
    sl.open_log(URL, aws_profile="work")
    assert s3.signers[-1] == ("profile", "eu-north-1")


@pytest.mark.parametrize("source", ["file", "process", "environment"])
def test_a_broker_picks_up_renewed_credentials(s3: MemoryS3, monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    def log_in(key: str) -> None:
        if source == "file":
            write_profile(key)
        elif source == "process":
            write_process(printing(key))
        else:
            monkeypatch.setenv("AWS_ACCESS_KEY_ID", key)
            monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "fake")

    log_in("first")
    with sl.Cluster(URL) as cluster:
        log_in("second")
        s3.expired.add("first")
        assert cluster.producer().send("orders", "tea").result().offset == 0


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_a_running_export_picks_up_renewed_credentials(s3: MemoryS3, format: str) -> None:
    write_profile("first")
    with sl.Cluster() as cluster:
        lake = Lake(cluster, "s3://shop/lake", format)
        lake.send([1])
        with lake.export(every=0.1).start() as export:
            until("the first row is exported", lambda: export.status().written == 1)
            write_profile("second")
            lake.send([2])
            until("the second row is exported", lambda: export.status().written == 2)
    assert s3.signers[0][0] == "first"
    assert s3.signers[-1][0] == "second"


def test_a_profile_assumes_a_role_with_the_key_of_its_source_profile(s3: MemoryS3) -> None:
    write_profile("ada", "personal")
    role = "role_arn = arn:aws:iam::123456789012:role/writer\nsource_profile = personal"
    (Path.home() / ".aws/config").write_text(f"[default]\n{role}\n")
    with sl.Cluster(URL) as cluster:
        assert cluster.producer().send("orders", "tea").result().offset == 0
    assert set(s3.signers) == {("writer-for-ada", "us-east-1")}


def test_an_sso_profile_uses_the_token_of_the_last_login(s3: MemoryS3) -> None:
    profile = "[default]\nsso_session = shop\nsso_account_id = 123456789012\nsso_role_name = reader\n"
    session = f"[sso-session shop]\nsso_region = eu-north-1\nsso_start_url = {s3.url}/start\n"
    (Path.home() / ".aws/config").write_text(profile + session)
    with pytest.raises(KafkaStorageError, match="aws sso login"):
        sl.Cluster(URL)

    # `aws sso login` names the file after the session.
    cache = Path.home() / ".aws/sso/cache" / f"{hashlib.sha1(b'shop').hexdigest()}.json"
    cache.parent.mkdir(parents=True)
    cache.write_text(json.dumps({"accessToken": "login", "expiresAt": "2099-01-01T00:00:00Z"}))
    sl.Cluster(URL).close()
    assert set(s3.signers) == {("reader-for-login", "us-east-1")}


ROLE = "role_arn = arn:aws:iam::123456789012:role/writer"


@pytest.mark.parametrize("profiles", ["[default]", f"[default]\n{ROLE}\nsource_profile = base\n[profile base]"])
def test_a_profile_uses_instance_metadata_only_with_machine_identity(
    s3: MemoryS3, monkeypatch: pytest.MonkeyPatch, profiles: str
) -> None:
    # Both clients that can request instance metadata are directed to the mock.
    monkeypatch.delenv("AWS_EC2_METADATA_DISABLED")
    options = {"aws_metadata_endpoint": s3.url}
    (Path.home() / ".aws/config").write_text(f"{profiles}\n{ROLE}\ncredential_source = Ec2InstanceMetadata\n")
    with pytest.raises(ValueError, match="Ec2InstanceMetadata: set machine_identity=true"):
        DeltaOptions(URL, options)
    assert s3.metadata_requests == 0

    resolved = DeltaOptions(URL, {**options, "machine_identity": "true"}).current() or {}
    assert resolved["aws_access_key_id"] == "writer-for-" * profiles.count("[") + "machine"


@pytest.mark.skipif(sys.platform == "win32", reason="the fake CLI is a shell script")
def test_an_aws_login_profile_gets_its_credentials_from_the_cli(s3: MemoryS3, monkeypatch: pytest.MonkeyPatch) -> None:
    (Path.home() / ".aws/config").write_text("[default]\nlogin_session = arn:aws:iam::123456789012:user/ada\n")
    monkeypatch.setenv("PATH", str(Path.home()))
    with pytest.raises(KafkaStorageError, match="must be on the PATH"):
        sl.Cluster(URL)

    cli = Path.home() / "aws"
    cli.write_text("#!/bin/sh\necho 'the session has expired' >&2; exit 1")
    cli.chmod(0o755)
    with pytest.raises(KafkaStorageError, match="the session has expired; run `aws login --profile default`"):
        sl.Cluster(URL)

    output = json.dumps({"Version": 1, "AccessKeyId": "ada", "SecretAccessKey": "fake", "SessionToken": "session"})
    arguments = "configure export-credentials --format process --profile=default"
    cli.write_text(f"#!/bin/sh\n[ \"$*\" = '{arguments}' ] && echo '{output}'")
    sl.Cluster(URL).close()
    assert set(s3.signers) == {("ada", "us-east-1")}
    assert (DeltaOptions(URL, {}).current() or {})["aws_session_token"] == "session"


@pytest.mark.parametrize("source", ["environment", "profile"])
def test_a_ca_bundle_is_trusted_for_the_store_and_for_roles(monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    certificate = Path.home() / "certificate.pem"
    key = Path.home() / "key.pem"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"]
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=store", *extensions]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)

    def configure(bundle: Path) -> None:
        setting = f"ca_bundle = {bundle}" if source == "profile" else ""
        (Path.home() / ".aws/config").write_text(f"[default]\n{ROLE}\nsource_profile = personal\n{setting}\n")
        if source == "environment":
            monkeypatch.setenv("AWS_CA_BUNDLE", str(bundle))

    write_profile("ada", "personal")
    with memory_s3(tls) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
        configure(key)
        with pytest.raises(ValueError, match="is not a PEM file of certificates: correct AWS_CA_BUNDLE"):
            DeltaOptions(URL, {})

        configure(certificate)
        sl.Cluster(URL).close()
        assert set(server.signers) == {("writer-for-ada", "us-east-1")}


def test_a_delta_export_uses_a_credential_process(s3: MemoryS3) -> None:
    write_process(printing("process"))
    with sl.Cluster() as cluster:
        lake = Lake(cluster, "s3://shop/lake", "delta")
        lake.send([1])
        assert lake.run(storage_options={"aws_endpoint": s3.url}).written == 1
    assert set(s3.signers) == {("process", "us-east-1")}


@pytest.mark.parametrize("incomplete", [None, "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN"])
def test_deltalake_gets_no_options_without_credentials(
    s3: MemoryS3, monkeypatch: pytest.MonkeyPatch, incomplete: str | None
) -> None:
    if incomplete:
        monkeypatch.setenv(incomplete, s3.url)
    with pytest.raises(ValueError, match="machine_identity=true"):
        DeltaOptions(URL, {})


def test_deltalake_options_never_fall_back_to_instance_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    # This only computes options, and sends no request.
    write_profile("first")
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    monkeypatch.delenv("AWS_EC2_METADATA_DISABLED")
    options = DeltaOptions(URL, {})
    expected = {"aws_access_key_id": "first", "aws_secret_access_key": "fake", "aws_region": "us-east-1"}
    expected["retry_timeout"] = "25s"
    assert options.current() == {**expected, "aws_endpoint": "https://s3.us-east-1.amazonaws.com"}
    monkeypatch.setenv("AWS_IAM_ROLE_ARN", "role")
    with pytest.raises(ValueError, match="set AWS_EC2_METADATA_DISABLED=true"):
        options.current()
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    assert options.current() == expected


@pytest.mark.parametrize(("is_virtual", "host"), [("false", "s3"), ("true", "shop.s3")])
def test_regions_in_china_have_their_own_domain(monkeypatch: pytest.MonkeyPatch, is_virtual: str, host: str) -> None:
    # This only computes options, and sends no request.
    write_profile("first")
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    given = {"aws_region": "cn-north-1", "aws_virtual_hosted_style_request": is_virtual}
    options = DeltaOptions(URL, given).current() or {}
    assert options["aws_endpoint"] == f"https://{host}.cn-north-1.amazonaws.com.cn"
    assert "https://sts.cn-north-1.amazonaws.com.cn" in options.values()


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_container_credentials_use_the_token_in_the_environment(
    s3: MemoryS3, monkeypatch: pytest.MonkeyPatch, format: str
) -> None:
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.url}/credentials")
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", "token")
    with sl.Cluster() as cluster:
        lake = Lake(cluster, "s3://shop/lake", format)
        lake.send([1])
        assert lake.run().written == 1
    assert set(s3.signers) == {("key-for-token", "us-east-1")}


def test_deltalake_fetches_container_credentials_itself(s3: MemoryS3, monkeypatch: pytest.MonkeyPatch) -> None:
    token = Path.home() / "token"
    token.write_text("first")
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.url}/credentials")
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(token))
    options = DeltaOptions(URL, {"aws_metadata_endpoint": s3.url}).current()
    token.write_text("second")
    deltalake.write_deltalake(URL, pyarrow.table({"n": [1]}), storage_options=options)
    assert set(s3.signers) == {("key-for-second", "us-east-1")}


def test_machine_identity_permits_the_sdk_features_of_deltalake(s3: MemoryS3, monkeypatch: pytest.MonkeyPatch) -> None:
    # This only computes options from an access key, and sends no request.
    monkeypatch.delenv("AWS_EC2_METADATA_DISABLED")
    monkeypatch.setenv("AWS_IAM_ROLE_ARN", "role")
    key = {"aws_access_key_id": "first", "aws_secret_access_key": "fake"}
    with pytest.raises(ValueError, match="add machine_identity=true to storage_options"):
        DeltaOptions(URL, key).current()
    options = DeltaOptions(URL, {**key, "machine_identity": "true"}).current() or {}
    assert options["aws_endpoint"] == s3.url


def test_an_export_runs_with_the_recommended_credentials(s3: MemoryS3) -> None:
    with sl.Cluster() as cluster:
        lake = Lake(cluster, "s3://shop/lake", "parquet")
        lake.send([1])
        with pytest.raises(sl.JobError, match="aws_access_key_id and aws_secret_access_key"):
            lake.run()
        lake.run(storage_options={"aws_access_key_id": "first", "aws_secret_access_key": "fake"})
    [content] = s3.objects.values()
    assert pyarrow.parquet.read_table(pyarrow.BufferReader(content)).to_pylist() == [{"n": 1}]


def test_dynamic_credentials_apply_only_after_old_ones_are_rejected(s3: MemoryS3) -> None:
    with sl.Cluster(URL, object_store_options=s3.options("first")) as cluster:
        producer = cluster.producer()
        cluster.admin().alter_configs(all_brokers=True, set={"object.store.options": s3.options("second")})
        producer.send("orders", "tea").result()
        assert s3.signers[-1][0] == "first"
        s3.expired.add("first")
        producer.send("orders", "milk").result()
        s3.expired.add("second")
        cluster.admin().alter_configs(all_brokers=True, set={"object.store.options": s3.options("third")})
        assert producer.send("orders", "rum").result().offset == 2


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("print('hunter2'); raise SystemExit('session expired')", "external process exited .* session expired"),
        (printing("hunter2", "2001-01-01T00:00:00Z"), "the credentials expired at 2001"),
    ],
)
def test_a_failing_credential_process_is_reported_without_its_output(source: str, expected: str) -> None:
    write_process(source)
    with pytest.raises(KafkaStorageError, match=expected) as raised:
        sl.Cluster(URL)
    assert "hunter2" not in str(raised.value)


def test_options_in_a_dict_may_contain_commas(s3: MemoryS3, isolation: Literal["thread", "process"]) -> None:
    options = {**s3.options("a,b"), "aws_session_token": None, "aws_virtual_hosted_style_request": False}
    sl.Cluster(URL, isolation=isolation, object_store_options=options).close()
    assert set(s3.signers) == {("a,b", "us-east-1")}


def test_startup_retries_status_503_until_the_timeout(s3: MemoryS3) -> None:
    # Any other failure ends startup after eight attempts.
    s3.unavailable = 9
    sl.Cluster(URL, object_store_options=s3.options()).close()
    s3.unavailable = sys.maxsize
    with pytest.raises(KafkaStorageError, match=r"503.*SlowDown"):
        sl.Cluster(URL, object_store_options=s3.options(), bucket_timeout_ms=100)


def test_pending_sends_fail_with_the_object_store_error(s3: MemoryS3) -> None:
    cluster = sl.Cluster(URL, object_store_options=s3.options(), bucket_timeout_ms=500)
    producer = cluster.producer(max_block_ms="1h")
    producer.send("orders", "tea").result()
    s3.unavailable = sys.maxsize
    delivery = producer.send("orders", "milk")
    for call in (lambda: producer.send("new-topic", "rum").result(), delivery.result, cluster.close):
        with pytest.raises(KafkaStorageError, match=r"could not be written .*SlowDown"):
            call()
