"""Kafka's CLI tools must print the same output for our three-broker cluster as for Apache Kafka's."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from support.compare import Transcript, side_by_side_in_soak
from support.three_ours import NAMES, Kafka, Ours, Three, named
from support.tools import Tools
from support.topics import at, fill
from support.waiting import until


@pytest.fixture(scope="module")
def ours(directory: Path) -> Iterator[Ours]:
    ours = Ours(directory / "three-of-ours")
    yield ours
    ours.close()


class Part(NamedTuple):
    """A partition's leader, replicas and ISR, with each broker written as a one-letter name."""

    leader: str | None
    replicas: str
    isr: str


class Stand:
    """A cluster under test, with helpers that run Kafka's tools against it."""

    def __init__(self, three: Three, tools: Tools) -> None:
        self.three = three
        self.tools = tools
        self.addresses = three.bootstrap.split(",")
        self.running = dict(enumerate(self.addresses))

    def run(self, tool: str, *args: str, where: str = "--bootstrap-server") -> tuple[int, list[str]]:
        """Run a tool, and return its exit code and its output with brokers identified by name."""
        ran = self.tools.java(tool, where, self.three.bootstrap, *args)
        return ran.code, named(self.three, ran.out + ran.err)

    def topics(self, *args: str) -> tuple[int, list[str]]:
        return self.run("topics", *args)

    def nodes(self, places: str) -> list[int]:
        """Convert one-letter broker names to node ids."""
        return [self.three.nodes[NAMES.index(name)] for name in places]

    def create(self, topic: str, *replicas: str) -> None:
        """Create a topic with one replica assignment per partition, each a string of broker names such as "abc"."""
        assignment = ",".join(":".join(map(str, self.nodes(names))) for names in replicas)
        code, output = self.topics("--create", "--topic", topic, "--replica-assignment", assignment)
        assert code == 0, output
        until(
            "each partition has its first replica as leader",
            lambda: [part.leader for part in self.parts(topic)] == [names[0] for names in replicas] * len(self.running),
        )

    def rows(self, topic: str) -> list[str]:
        """Return the partition lines of `kafka-topics --describe` for a topic."""
        return self.topics("--describe", "--topic", topic)[1][1:]

    def parts(self, *topics: str) -> list[Part]:
        """Return the topics' partitions as seen by each running broker, in one flat list."""
        names = dict(zip(self.three.nodes, NAMES, strict=True))
        found = []
        for address in self.running.values():
            known = AdminClient(at(address)).list_topics(timeout=60).topics
            for topic in topics:
                for _, part in sorted(known[topic].partitions.items()) if topic in known else ():
                    replicas, isr = ("".join(names[node] for node in nodes) for nodes in (part.replicas, part.isrs))
                    found.append(Part(names.get(part.leader), replicas, isr))
        return found

    def stop(self, place: int) -> None:
        """Stop a broker cleanly."""
        self.running.pop(place)
        self.three.stop(place)

    def start(self, place: int) -> None:
        """Restart a stopped broker."""
        self.three.start(place)
        self.running[place] = self.addresses[place]

    def plan(self, topic: str, *replicas: str) -> str:
        """Write a file with the target replicas for the reassignment tool."""
        partitions = [
            {"topic": topic, "partition": index, "replicas": self.nodes(names)} for index, names in enumerate(replicas)
        ]
        path = self.tools.scratch(f"{topic}-{'-'.join(replicas)}-{self.three.nodes[0]}.json")
        path.write_text(json.dumps({"version": 1, "partitions": partitions}))
        return str(path)

    def replicas(self, pairs: str) -> list[str]:
        """Parse a list of `partition:node` pairs, and return them sorted, with broker names instead of node ids."""
        names = dict(zip(map(str, self.three.nodes), NAMES, strict=True))
        found = (pair.split(":") for pair in pairs.split(",") if pair)
        return sorted(f"{partition}:{names[node]}" for partition, node in found)

    def reassign(self, *args: str) -> tuple[int, list[str]]:
        return self.run("reassign", *args)

    def strandline(self, *args: str) -> str:
        """Run the `strandline` CLI against this cluster, and return its output."""
        command = [sys.executable, "-m", "strandline", *args, "-b", self.three.bootstrap]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout


@pytest.fixture
def stand(request: pytest.FixtureRequest, side: str, tools: Tools) -> Stand:
    """The cluster that a scenario runs against."""
    three = Kafka(request.getfixturevalue("three")) if side == "kafka" else request.getfixturevalue("ours")
    return Stand(three, tools)


@side_by_side_in_soak
def test_topics_are_described_moved_and_led_while_a_broker_is_away(stand: Stand) -> Transcript:
    stand.create("away", "abc", "bca")
    stand.create("away-alone", "b")
    stand.create("eligible", "ab", "ba")
    stand.create("eligible-alone", "b")
    stand.create("stuck", "ac")
    stand.create("led", "ba")
    min_isr = ("--entity-type", "topics", "--add-config", "min.insync.replicas=2", "--entity-name")
    preferred = ("--election-type", "preferred", "--topic", "led", "--partition", "0")
    found = {
        "configs": [stand.run("configs", "--alter", *min_isr, topic) for topic in ("away", "eligible")],
        "before": stand.topics("--describe", "--topic", "away"),
        "election that is not needed": stand.run("leader-election", *preferred),
    }
    stand.stop(1)
    until(
        "b has left the ISRs",
        lambda: not any("b" in part.isr for topic in ("away", "eligible") for part in stand.parts(topic)),
    )
    until("a leads", lambda: all(part.leader == "a" for part in stand.parts("led")))
    found["election of the one that is away"] = stand.run("leader-election", *preferred)
    for option in ("under-replicated", "at-min-isr", "under-min-isr", "unavailable"):
        found[option] = stand.topics("--describe", "--topic", "away", f"--{option}-partitions")
    found["alone"] = stand.topics("--describe", "--topic", "away-alone", "--unavailable-partitions")
    # A replica that leaves the ISR and takes it below min.insync.replicas remains an eligible leader.
    found["eligible"] = [stand.rows("eligible"), stand.rows("eligible-alone")]
    found["stuck"] = cancel_stuck_reassignment(stand)
    stand.start(1)
    until(
        "all replicas are in sync",
        lambda: all(len(part.isr) == len(part.replicas) for part in stand.parts("away", "eligible", "led")),
    )
    until("b leads its own partition", lambda: {part.leader for part in stand.parts("eligible-alone")} == {"b"})
    found["after"] = [sorted(re.findall(r"Isr: (\S*)", row)[0].split(",")) for row in stand.rows("away")]
    found["election"] = stand.run("leader-election", *preferred)
    until("b leads", lambda: {part.leader for part in stand.parts("led")} == {"b"})
    found["led"] = [re.findall(r"Leader: \S+", row) for row in stand.rows("led")]
    found["back"] = [
        re.findall(r"Elr: .*", row) for topic in ("eligible", "eligible-alone") for row in stand.rows(topic)
    ]
    # With ELR enabled, min.insync.replicas is cluster-wide: it cannot be removed or set for a single broker.
    one_broker = ("--entity-type", "brokers", "--entity-name", str(stand.three.nodes[0]))
    alter = ("configs", "--alter", *one_broker, "--add-config", "min.insync.replicas=2")
    found["one broker"] = [line for line in stand.run(*alter)[1] if "ELR" in line]
    all_brokers = ("configs", "--alter", "--entity-type", "brokers", "--entity-default")
    found["none"] = [
        line for line in stand.run(*all_brokers, "--delete-config", "min.insync.replicas")[1] if "ELR" in line
    ]
    return found


def cancel_stuck_reassignment(stand: Stand) -> Transcript:
    """Move a partition to the stopped broker b, and cancel the move."""
    # Use our CLI, because Kafka's tool does not start a reassignment to a stopped broker.
    moving = stand.strandline(
        "topics", "reassign", "stuck", "--replicas", ",".join(map(str, stand.nodes("ab"))), "--json"
    )
    plan = stand.plan("stuck", "ab")
    reassignment = json.loads(moving)
    return {
        "ours": [
            reassignment[name] == stand.nodes(names)
            for name, names in (("replicas", "abc"), ("adding", "b"), ("removing", "c"))
        ],
        "list": stand.reassign("--list"),
        # The target broker is down, so its throttle cannot be changed.
        "verify": stand.reassign("--verify", "--preserve-throttles", "--reassignment-json-file", plan),
        "describe": stand.topics("--describe", "--topic", "stuck"),
        "under-replicated": stand.topics("--describe", "--topic", "stuck", "--under-replicated-partitions"),
        "cancel": stand.reassign("--cancel", "--preserve-throttles", "--reassignment-json-file", plan),
        "list again": stand.reassign("--list"),
        "describe again": stand.topics("--describe", "--topic", "stuck"),
    }


@side_by_side_in_soak
def test_features_are_raised_and_lowered(stand: Stand) -> Transcript:
    name = "eligible.leader.replicas.version"

    def level(wanted: int) -> object:
        # Apache Kafka responds before all its brokers have applied a change.
        def rows() -> list[str]:
            described = stand.run("features", "describe")[1]
            return [row.partition(" Epoch")[0] for row in described if name in row]

        until("the feature has its level", lambda: rows()[0].endswith(f": {wanted}"))
        return rows()

    def change(*args: str) -> tuple[int, list[str]]:
        code, output = stand.run("features", *args)
        return code, [re.sub(r"(Local controller|Broker) \d+", r"\1 ID", row) for row in output]

    def minimum() -> list[str]:
        output = stand.run("configs", "--describe", "--entity-type", "brokers", "--entity-default")[1]
        return [row.partition(" ")[0] for row in output if "min.insync.replicas" in row]

    def epoch() -> int:
        described = stand.run("features", "describe")[1]
        return int(next(re.findall(r"Epoch: (\d+)", row) for row in described if name in row)[0])

    found = {"first": level(1)}
    before = epoch()
    found["tried"] = change("disable", "--feature", name, "--dry-run")
    found["still on"] = level(1)
    found["off"] = change("disable", "--feature", name)
    found["is off"] = level(0)
    found["the minimum stays"] = minimum()
    all_brokers = ("configs", "--alter", "--entity-type", "brokers", "--entity-default")
    found["the minimum goes"] = stand.run(*all_brokers, "--delete-config", "min.insync.replicas")
    until("the minimum is gone", lambda: not minimum())
    found["no downgrade"] = change("downgrade", "--feature", f"{name}=1")
    found["tried to raise"] = change("upgrade", "--feature", f"{name}=1", "--dry-run")
    found["still off"] = level(0)
    found["on"] = change("upgrade", "--feature", f"{name}=1")
    found["is on"] = level(1)
    # Apache Kafka has already stored the value again.
    stand.run(*all_brokers, "--add-config", "min.insync.replicas=1")
    until("the minimum is back", lambda: bool(minimum()))
    found["the minimum is back"] = minimum()
    found["once more"] = change("upgrade", "--feature", f"{name}=1")
    found["too high"] = change("upgrade", "--feature", f"{name}=2")
    found["unknown"] = change("upgrade", "--feature", "tides.version=1")
    found["all or none"] = change("downgrade", "--feature", f"{name}=0", "--feature", "tides.version=1")
    found["down"] = change("downgrade", "--feature", f"{name}=0", "--unsafe")
    found["is down"] = level(0)
    found["up again"] = change("upgrade", "--feature", f"{name}=1")
    found["epoch rises"] = epoch() > before
    return found


@side_by_side_in_soak
def test_partitions_are_reassigned(stand: Stand) -> Transcript:
    stand.create("moved", "ab", "bc")
    fill(stand.three.bootstrap, "moved", 200)
    wanted = stand.tools.scratch("to-move.json")
    wanted.write_text(json.dumps({"version": 1, "topics": [{"topic": "moved"}]}))
    brokers = ",".join(map(str, stand.three.nodes))
    options = ("--topics-to-move-json-file", str(wanted), "--broker-list", brokers)
    ran = stand.tools.java("reassign", "--bootstrap-server", stand.three.bootstrap, "--generate", *options)
    plan = stand.plan("moved", "ca", "bac")
    found = {"generate": [ran.code, ran.lines[0], ran.lines[2], len(json.loads(ran.lines[-1])["partitions"])]}
    found["execute"] = stand.reassign("--execute", "--reassignment-json-file", plan)
    until(
        "the partitions have moved",
        lambda: (
            not any(
                "still in progress" in row for row in stand.reassign("--verify", "--reassignment-json-file", plan)[1]
            )
        ),
    )
    found["verify"] = stand.reassign("--verify", "--reassignment-json-file", plan)
    found["list"] = stand.reassign("--list")
    found["execute again"] = stand.reassign("--execute", "--reassignment-json-file", plan)
    found["cancel what is done"] = stand.reassign("--cancel", "--reassignment-json-file", plan)
    found["rows"] = [re.findall(r"Replicas: (\S+)", row) for row in stand.rows("moved")]
    found["end"] = stand.run("get-offsets", "--topic", "moved")
    return found


@side_by_side_in_soak
def test_a_reassignment_is_throttled(stand: Stand) -> Transcript:
    topic = "throttled"
    # Throttle rates in bytes per second. The 30 records below total 15 MB, and a follower fetches only two per request,
    # so the reassignment would take minutes at the slow rate.
    slow, fast = "50000", "100000000"
    stand.create(topic, "ab")
    producer = Producer(at(stand.three.bootstrap))
    for _ in range(30):
        producer.produce(topic, bytes(500_000), partition=0)
    assert producer.flush(60) == 0
    plan = ("--reassignment-json-file", stand.plan(topic, "ac"))

    def throttles() -> dict[str, object]:
        entities = {"topic": ("topics", topic)}
        entities |= {name: ("brokers", str(node)) for name, node in zip(NAMES, stand.three.nodes, strict=True)}
        found_configs: dict[str, object] = {}
        for name, (kind, entity) in entities.items():
            ran = stand.tools.java(
                *("configs", "--bootstrap-server", stand.three.bootstrap),
                *("--describe", "--entity-type", kind, "--entity-name", entity),
            ).ok()
            found = dict(re.findall(r"^(\S+\.throttled\.\w+)=(\S*)", "\n".join(ran.lines), re.M))
            if kind == "topics":
                found = {key: stand.replicas(value) for key, value in found.items()}
            found_configs[name] = found
        return found_configs

    def settled(rate: str | None) -> object:
        # Apache Kafka responds before all its brokers have applied a change.
        until(
            "the throttle has changed",
            lambda: (f"'{rate}'" in str(throttles())) if rate else "throttled" not in str(throttles()),
        )
        return throttles()

    def verify() -> object:
        return stand.reassign("--verify", *plan)

    found = {"execute": stand.reassign("--execute", *plan, "--throttle", slow), "set": settled(slow)}
    found["verify while it moves"] = verify()
    found["again"] = stand.reassign("--execute", *plan, "--throttle", fast)
    found["still set"] = throttles()
    found["faster"] = stand.reassign("--execute", "--additional", *plan, "--throttle", fast)
    until("the partition has moved", lambda: "still in progress" not in str(verify()))
    found["verify"] = verify()
    found["lifted"] = settled(None)

    # Move the partition back with our CLI.
    ours = ("topics", "reassign", topic)
    back = ("--replicas", ",".join(map(str, stand.nodes("ab"))))
    found["ours moves"] = len(stand.strandline(*ours, *back, "--throttle", slow).splitlines())
    found["ours set"] = settled(slow)
    found["ours verifies while it moves"] = len(stand.strandline(*ours, "--verify").splitlines())
    found["ours leaves it"] = throttles()
    found["ours is done"] = stand.strandline(*ours, *back, "--throttle", fast, "--wait")
    found["ours lifted"] = settled(None)
    stand.strandline(*ours, *back, "--throttle", fast)
    until("the move is verified", lambda: stand.strandline(*ours, "--verify") == "")
    found["ours verified"] = settled(None)
    found["rows"] = [re.findall(r"Replicas: (\S+)", row) for row in stand.rows(topic)]
    return found


@side_by_side_in_soak
def test_an_unclean_leader_is_elected(stand: Stand) -> Transcript:
    stand.create("unclean", "ab")
    unclean = ("--election-type", "unclean", "--topic", "unclean", "--partition", "0")
    found = {"where one leads": stand.run("leader-election", *unclean)}
    # Only broker `b` has all the records, and it stays down while broker `a` restarts.
    stand.stop(0)
    stand.stop(1)
    stand.start(0)
    until("the partition has no leader", lambda: "Leader: none" in stand.rows("unclean")[0])
    found["unclean"] = stand.run("leader-election", *unclean)
    found["led by the other"] = [re.findall(r"Leader: \S+|Isr: \S*", row) for row in stand.rows("unclean")]
    stand.start(1)
    until("all partitions have leaders", lambda: not stand.topics("--describe", "--unavailable-partitions")[1])
    return found


@side_by_side_in_soak
def test_configs_and_versions_of_brokers_are_described(stand: Stand) -> Transcript:
    broker = ("--entity-type", "brokers", "--entity-name", str(stand.three.nodes[1]))
    everyone = ("--entity-type", "brokers", "--entity-default")

    def found_configs(key: str, entity_args: tuple[str, ...], there: bool = True) -> object:
        # Apache Kafka responds before all its brokers have applied a change, so the next response may be stale, or
        # combine the new synonyms with the old value.
        outputs: list[object] = []

        def is_applied() -> bool:
            outputs.append(stand.run("configs", "--describe", *entity_args))
            return (key in str(outputs[-1])) == there

        until("the config has changed", is_applied)
        return outputs[-1]

    found = {
        "alter": stand.run("configs", "--alter", *broker, "--add-config", "log.cleaner.threads=2"),
        "describe": found_configs("log.cleaner.threads=2 sensitive", broker),
        "alter all": stand.run("configs", "--alter", *everyone, "--add-config", "message.max.bytes=2000000"),
        "describe all": found_configs("message.max.bytes=2000000 sensitive", everyone),
        "delete": stand.run("configs", "--alter", *broker, "--delete-config", "log.cleaner.threads"),
        "delete all": stand.run("configs", "--alter", *everyone, "--delete-config", "message.max.bytes"),
        "describe none": found_configs("message.max.bytes", everyone, there=False),
    }
    rate = "follower.replication.throttled.rate"
    found["throttle all"] = stand.run("configs", "--alter", *everyone, "--add-config", f"{rate}=5000")
    found["describe the throttle of all"] = found_configs(f"{rate}=5000 sensitive", everyone)
    found["throttle one"] = stand.run("configs", "--alter", *broker, "--add-config", f"{rate}=7000")
    found["describe the throttle of one"] = found_configs(f"{rate}=7000 sensitive", broker)
    for entity in (broker, everyone):
        stand.run("configs", "--alter", *entity, "--delete-config", rate)
        found_configs(rate, entity, there=False)
    code, output = stand.run("api-versions")
    heads = sorted(row.replace("id: ", "replica ") for row in output if row.startswith("HOST:PORT"))
    found["versions"] = [code, len(heads), sum("Produce(0)" in row for row in output)]
    return found


@side_by_side_in_soak
def test_replicas_are_verified(stand: Stand) -> Transcript:
    stand.create("same", "abc", "bca")
    fill(stand.three.bootstrap, "same", 500)
    options = ("--broker-list", stand.three.bootstrap, "--topics-include", "same", "--report-interval-ms", "500")
    with stand.tools.running("replica-verification", *options) as output:
        # The tool reports a lag of -1 until it has compared all replicas.
        reports = (re.findall(r"max lag is (\d+) .* among (\d+) partitions", line) for line in output)
        return next(report for report in reports if report)


def test_kafka_tools_report_a_killed_broker(ours: Ours, tools: Tools) -> None:
    stand = Stand(ours, tools)
    stand.create("killed", "abc", "cab")
    ours.kill(2)
    until(
        "both partitions lack a replica",
        lambda: len(stand.topics("--describe", "--topic", "killed", "--under-replicated-partitions")[1]) == 2,
    )
    assert [re.findall(r"Leader: (\S+)", row) for row in stand.rows("killed")] == [["a"], ["a"]]
    status = json.loads(stand.strandline("cluster", "status", "--json"))
    assert [broker["state"] for broker in status["brokers"]] == ["active", "active", "fenced"]
    assert status["counts"]["under_replicated"] >= 2
    ours.start(2)
    until(
        "all replicas are in sync",
        lambda: not stand.topics("--describe", "--topic", "killed", "--under-replicated-partitions")[1],
    )
