"""Measures end-to-end latency at rising rates, with clients that use their default batching and fetch settings."""

import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import confluent_kafka
from clusters import Cluster
from confluent_kafka.admin import AdminClient
from process import cpu_seconds, jit_seconds, stolen_seconds
from report import Runs, collected
from steady_state import MAX_JIT_CORES

from support.brokers import java_command
from support.topics import at, create

CLIENTS = ["Java", "librdkafka"]
RATES = [2_000, 10_000, 100_000, 400_000]
PARTITIONS = 100
RECORD_BYTES = 200
WINDOW_SECONDS = 10
#: Each rate runs for this long before it is measured.
SETTLE_SECONDS = 3
#: High enough that the Java client compiles the code for large batches before any window is measured.
CLIENT_WARM_UP_RATE = 100_000
MAX_CLIENT_WARM_UP_SECONDS = 45
#: Low enough to leave CPU time for the JIT compilers.
WARM_UP_RATE = 3_000
MAX_WARM_UP_SECONDS = 180

#: The figures for each client and rate.
Sweep = dict[tuple[str, int], Runs]


@dataclass(frozen=True)
class Window:
    """The measurements for one period at a fixed rate. Latencies are in milliseconds."""

    p50: float
    p99: float
    #: The fraction of the scheduled records that the producer managed to send.
    sent: float
    #: The CPU usage of all brokers, excluding JIT compilation.
    cores: float
    #: The JIT compiler usage of all brokers.
    jit_cores: float
    client_jit_cores: float
    steal: float


def client_command(client: str, directory: Path) -> list[str]:
    """Return the command that starts a load generator, compiling it if necessary."""
    sources = Path(__file__).parent
    if client == "Java":
        return java_command(str(sources / "SweepClient.java"), jvm=["-Xms1G", "-Xmx1G", "-XX:+UseSerialGC"])

    # Python cannot reach the highest rate, so a C program uses the librdkafka from confluent-kafka's wheel.
    libraries = Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs"
    program = directory / "sweep_client"
    linking = [*libraries.glob("librdkafka*"), f"-Wl,-rpath,{libraries}", "-pthread"]
    subprocess.run(["cc", "-std=gnu23", "-O2", sources / "sweep_client.c", *linking, "-o", program], check=True)
    return [str(program)]


def run_window(generator: subprocess.Popen[str], pids: list[int], rate: int, seconds: int) -> Window:
    """Produce at `rate`, and wait until the consumer has received every record."""
    assert generator.stdout is not None
    cpu_before = sum(map(cpu_seconds, pids))
    jit_before = sum(map(jit_seconds, pids))
    client_jit_before = jit_seconds(generator.pid)
    stolen_before = stolen_seconds()

    print(rate, seconds, file=generator.stdin, flush=True)
    line = generator.stdout.readline()
    if not line:
        raise RuntimeError(f"the load generator exited with status {generator.wait()}")
    p50, p99, count, elapsed = map(float, line.split())

    cpu = sum(map(cpu_seconds, pids)) - cpu_before
    jit = sum(map(jit_seconds, pids)) - jit_before
    client_jit = jit_seconds(generator.pid) - client_jit_before
    stolen = stolen_seconds() - stolen_before
    sent = count / (rate * seconds)
    window = Window(p50, p99, sent, (cpu - jit) / elapsed, jit / elapsed, client_jit / elapsed, stolen / elapsed)
    figures = ", ".join(f"{name} {value:.2f}" for name, value in vars(window).items())
    print(f"  {rate:,} records/s for {seconds} s: {figures}", file=sys.stderr)
    return window


def warm_up(generator: subprocess.Popen[str], pids: list[int]) -> None:
    """Run until the JIT compilers of the brokers and the client are nearly idle, or until the time limit."""
    start = time.monotonic()
    while time.monotonic() - start < MAX_CLIENT_WARM_UP_SECONDS:
        if run_window(generator, pids, CLIENT_WARM_UP_RATE, SETTLE_SECONDS).client_jit_cores < MAX_JIT_CORES:
            break

    while time.monotonic() - start < MAX_WARM_UP_SECONDS:
        window = run_window(generator, pids, WARM_UP_RATE, SETTLE_SECONDS)
        if max(window.jit_cores, window.client_jit_cores) < MAX_JIT_CORES:
            return
    print("  the warm-up reached its time limit", file=sys.stderr)


def measure(cluster: Cluster, window_count: int) -> Sweep:
    """Measure each client at each rate."""
    results = {}
    for client in CLIENTS:
        topic = create(cluster.bootstrap, client, PARTITIONS, replicas=len(cluster.pids))
        command = client_command(client, cluster.directory)
        command += [cluster.bootstrap, topic, str(PARTITIONS), str(RECORD_BYTES)]

        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as generator:
            warm_up(generator, cluster.pids)
            for rate in RATES:
                run_window(generator, cluster.pids, rate, SETTLE_SECONDS)
                windows = [run_window(generator, cluster.pids, rate, WINDOW_SECONDS) for _ in range(window_count)]
                results[client, rate] = collected(map(vars, windows))

        admin = AdminClient(at(cluster.bootstrap))
        admin.delete_topics([topic])[topic].result(120)
    return results
