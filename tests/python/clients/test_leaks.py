"""Leak tests: over many rounds of abandoned work, resource usage stays within a margin of its level after warm-up.

The rounds run in a subprocess, because other tests would skew the measurements. `make test-all` runs all workloads in
one process. `make soak` also runs each workload alone, to identify which one leaks.
"""

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc and glibc's allocator statistics")

BEGIN = """
    import asyncio, ctypes, gc, os, pickle, sys, threading, time
    from pathlib import Path
    import polars as pl, pyarrow as pa, uvloop
    import strandline as sl

    ROUNDS = int(sys.argv[1])
    WARM_UP = ROUNDS // 3

    class Malloc(ctypes.Structure):
        _fields_ = [(name, ctypes.c_size_t) for name in (
            "arena", "ordblks", "smblks", "hblks", "mapped", "usmblks", "fsmblks", "used", "fordblks", "keepcost")]

    libc = ctypes.CDLL(None)
    libc.mallinfo2.restype = Malloc

    def held():
        gc.collect()
        # Python's cache of attributes keeps up to 4,096 names alive.
        sys._clear_internal_caches()
        malloc = libc.mallinfo2()
        status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
        maps = Path("/proc/self/maps").read_text().splitlines()
        return {
            "threads": len(os.listdir("/proc/self/task")),
            "files": len(os.listdir("/proc/self/fd")),
            "segments": sum(".log" in line for line in maps),
            "allocated KiB": (malloc.used + malloc.mapped) // 1024,
            "Python objects": sys.getallocatedblocks(),
            "own KiB": int(status["RssAnon"].split()[0]),
        }

    cluster = sl.Cluster()
    topic = cluster.create_topic("t", num_partitions=2)
    rows = pa.table({"key": [str(n) for n in range(2000)], "value": ["v" * 90] * 2000})
    with cluster.producer() as producer:
        producer.send_table("t", rows, key="key", value="value")
    client = sl.connect(cluster.bootstrap_servers)
    remote = client.topic("t")

    def settle(done):
        # Objects that were dropped without `close` are closed in the background, which may take longer than a round.
        patience = time.monotonic() + 30
        while not done() and time.monotonic() < patience:
            os.sched_yield()

    before = None
    for n in range(ROUNDS):
        if n == 0:
            files = held()["files"]
        elif n % 20 == 0:
            settle(lambda: len(os.listdir("/proc/self/fd")) <= files + 8)
        if n == WARM_UP:
            before = held()
"""

END = """
    # The numbers vary a little. 80 rounds that leak 15 KiB or 7 objects each would exceed these limits. Resident memory
    # includes what libraries allocate by themselves.
    ROOM = {"threads": 8, "files": 8, "segments": 2, "allocated KiB": 1_000, "Python objects": 500, "own KiB": 4_500}

    def over(after):
        return [what for what in ROOM if after[what] > before[what] + ROOM[what]]

    settle(lambda: not over(held()))
    after = held()
    print(before, after)
    assert not over(after), over(after)
    cluster.close()
    print("well")
"""

WAYS = {
    "a scan that is dropped half way": """
        batches = topic.scan(batch_rows=100).to_batches()
        next(batches)
        del batches
    """,
    "a scan over a socket that is dropped half way": """
        batches = remote.scan(batch_rows=100).to_batches()
        next(batches)
        del batches
    """,
    "a stream that another library is given and leaves half way": """
        reader = pa.RecordBatchReader.from_stream(topic.scan(batch_rows=100))
        reader.read_next_batch()
        pl.DataFrame(topic.scan(limit=10))
        del reader
    """,
    "a table that outlives its reader": """
        table = pa.table(topic.scan())
        kept = table.column("value").slice(5, 1)
        del table
    """,
    "JSON that is none": """
        try:
            topic.scan(value_format="json", schema=pa.schema([("a", pa.int64())])).to_pyarrow()
        except sl.KafkaError:
            pass
        else:
            raise AssertionError("it was read")
    """,
    "a table whose source breaks while it is sent": """
        def broken():
            yield from rows.slice(0, 10).to_batches()
            raise LookupError("mine")

        with cluster.producer() as producer:
            try:
                source = pa.RecordBatchReader.from_batches(rows.schema, broken())
                producer.send_table("t", source, key="key", value="value")
            except ValueError as error:
                assert "LookupError: mine" in str(error)
            else:
                raise AssertionError("it was sent")
    """,
    "a consumer that is closed from another thread": """
        consumer = client.consumer("t", auto_offset_reset="earliest")
        reading = threading.Event()

        def read():
            try:
                for message in consumer:
                    reading.set()
            except sl.KafkaError:
                pass

        thread = threading.Thread(target=read)
        thread.start()
        assert reading.wait(30)
        consumer.close()
        thread.join(30)
        assert not thread.is_alive()
    """,
    "a stream that is dropped while rows wait in it": """
        stream = remote.stream("earliest", batch_rows=100)
        next(stream)
        del stream
    """,
    "a scan that was pickled, and is dropped half way": """
        part = pickle.loads(pickle.dumps(topic.scan(batch_rows=100).splits(4)[n % 4]))
        batches = part.to_batches(progress=lambda read, total: None)
        next(batches)
        del batches, part
    """,
    "a fork in the middle of a scan": """
        batches = topic.scan(batch_rows=100).to_batches()
        next(batches)
        if n % 10 == 0:
            pid = os.fork()
            if pid == 0:
                os._exit(0)
            assert os.waitpid(pid, 0)[1] == 0
        assert next(batches).num_rows == 100
    """,
    "waits of an event loop that are cancelled, forgotten and left to a loop that is closed": """
        async def leave():
            producer = client.async_producer(linger_ms=1)
            consumer = client.async_consumer("t", auto_offset_reset="earliest")
            message = await anext(consumer)
            sent = [producer.send("t", b"v") for _ in range(10)]
            tasks = [asyncio.create_task(it) for it in (consumer.poll(timeout=None), producer.flush(), sent[0])]
            waiting = asyncio.gather(*sent, return_exceptions=True)
            consumer.poll().close()
            admin = client.async_admin().list_topics()
            admin.send(None)
            await asyncio.sleep(0)
            for task in tasks[n % 3 :]:
                task.cancel()

        (uvloop.run if n % 2 else asyncio.run)(leave())
    """,
}


def check(rounds: int, *ways: str) -> None:
    """Run the given workloads in each round, and fail if the process's resource usage grows."""
    work = textwrap.indent("".join(map(textwrap.dedent, ways)), "    ")
    script = textwrap.dedent(BEGIN) + work + textwrap.dedent(END)
    # Python warns about every fork of a process with threads.
    command = [sys.executable, "-Wignore:This process:DeprecationWarning", "-c", script, str(rounds)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("well\n")
    assert done.stderr == ""


def test_combined_workloads_do_not_leak() -> None:
    check(60, *WAYS.values())


@pytest.mark.long
@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS.keys())
def test_single_workload_does_not_leak(way: str) -> None:
    check(120, way)
