"""Subprocess scripts for `test_program_exit.py`: `python ending_programs.py CLIENT END ADDRESS TOPIC`.

END selects how the program exits. A reader prints the offsets that it has processed from its `on_revoke` callback. It
exits after the last message if END is in `ORDERLY`, while waiting for more messages if END starts with `idle`, and
otherwise while processing offset 3. A producer sends ten records and then exits.
"""

import asyncio
import atexit
import contextlib
import multiprocessing
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import strandline as sl

CLIENT, END, ADDRESS, TOPIC = sys.argv[1:5]
LAST, INTERRUPTED_OFFSET = 9, 3
READER = {"group_id": TOPIC, "auto_offset_reset": "earliest", "auto_commit_interval_ms": 3_600_000}
collected: list[int] = []
kept: list[object] = []


def store(_partitions: object) -> None:
    """Print the finished offsets only in `on_revoke`, so that a commit without that callback loses them."""
    print(*collected, flush=True)
    collected.clear()


def handle_sigterm(close: Callable[[], object]) -> None:
    def stop(*_: object) -> None:
        close()
        sys.exit(0)

    signal.signal(signal.SIGTERM, stop)


def interrupt(close: Callable[[], object]) -> None:
    """Exit while a message is being processed."""
    if END in ("handler closes", "handler exits"):
        handle_sigterm(close if END == "handler closes" else lambda: None)
    if END in ("handler closes", "handler exits", "SIGTERM"):
        signal.raise_signal(signal.SIGTERM)
    elif END.endswith("Ctrl-C"):
        signal.raise_signal(signal.SIGINT)
    elif END == "thread closes":
        closer = threading.Thread(target=close)
        closer.start()
        closer.join()
        sys.exit(0)
    raise ConnectionError("the database is away")


def when_idle(close: Callable[[], object]) -> None:
    """Exit while waiting for more messages."""
    if END == "idle thread closes":
        threading.Timer(0.3, close).start()
        return
    handle_sigterm(close)
    number = signal.SIGINT if END == "idle Ctrl-C" else signal.SIGTERM
    threading.Timer(0.3, signal.pthread_kill, (threading.main_thread().ident, number)).start()


def process_message(offset: int, close: Callable[[], object]) -> bool:
    """Process a message, and return whether to continue."""
    if offset == INTERRUPTED_OFFSET and END not in ORDERLY and not END.startswith("idle"):
        interrupt(close)
    collected.append(offset)
    if offset == LAST and END.startswith("idle"):
        when_idle(close)
    return offset < LAST or END.startswith("idle")


ORDERLY = ("close", "block", "client block", "exit", "atexit", "unsubscribe")


def poll_until_last(consumer: sl.Consumer) -> Iterator[sl.Message]:
    """Yield each poll's messages. The last loop ends by exhaustion, because a `break` would redeliver them."""
    while LAST not in collected or END.startswith("idle"):
        yield from consumer.poll(2)


def read() -> None:
    client = sl.connect(ADDRESS)
    reader: Any
    if CLIENT == "stream":
        reader = client.topic(TOPIC).stream("earliest", group_id=TOPIC, batch_rows=1, on_revoke=store)
        offsets = (batch["offset"][0].as_py() for batch in reader)
    else:
        reader = client.consumer(**READER)
        reader.subscribe([TOPIC], on_revoke=store)
        messages = reader if CLIENT == "consumer" else poll_until_last(reader)
        offsets = (message.offset for message in messages)
    kept.append(reader)
    if END.startswith("atexit"):
        atexit.register(reader.close)
    elif END == "excepthook":
        sys.excepthook = lambda *_: reader.close()
    block = client if "client" in END else reader if "block" in END or END.startswith("idle") else None
    try:
        with contextlib.suppress(sl.errors.ClosedError), block or contextlib.nullcontext():
            for offset in offsets:
                should_continue = process_message(offset, client.close if "client" in END else reader.close)
                if not should_continue and CLIENT != "poll":
                    break
    finally:
        if END in ("close", "finally"):
            reader.close()
        elif END == "unsubscribe":
            reader.unsubscribe()


async def read_async() -> None:
    async def store_async(partitions: object) -> None:
        await asyncio.sleep(0)
        store(partitions)

    async def work() -> None:
        async for message in consumer:
            if message.offset == INTERRUPTED_OFFSET and END.startswith("cancel"):
                is_working.set()
                await asyncio.Event().wait()
            if not process_message(message.offset, lambda: None):
                break

    async def work_in_block() -> None:
        async with client if "client" in END else consumer:
            await work()

    client, is_working = sl.connect(ADDRESS), asyncio.Event()
    consumer = client.async_consumer(**READER)
    consumer.subscribe([TOPIC], on_revoke=store_async)
    task = asyncio.create_task(work_in_block() if "block" in END else work())
    if END.startswith("cancel"):
        await is_working.wait()
        task.cancel()
    await asyncio.wait([task])
    await consumer.close()


def send() -> None:
    producer = sl.Producer(ADDRESS, linger_ms=60_000)
    with producer if "block" in END else contextlib.nullcontext():
        for number in range(LAST + 1):
            producer.send(TOPIC, str(number))
        if END == "close":
            producer.close()
        elif END in ("exit", "kept in fork") or END.startswith("late"):
            kept.append(producer)
        elif END not in ("block", "fork", "spawn", "forkserver"):
            interrupt(producer.close)


async def send_async() -> None:
    producer = sl.AsyncProducer(ADDRESS, linger_ms=60_000)
    async with producer if "block" in END else contextlib.nullcontext():
        kept.extend(producer.send(TOPIC, str(number)) for number in range(LAST + 1))
        if END == "cancel block":
            raise asyncio.CancelledError
        if END not in ORDERLY:
            interrupt(lambda: None)


def send_after_the_main_thread() -> None:
    threading.Thread(target=lambda: (threading.main_thread().join(), send())).start()


if __name__ == "__main__":
    # A shell starts its background jobs with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if END.endswith(("fork", "spawn", "forkserver")):
        target = send_after_the_main_thread if END.startswith("late") else send
        child = multiprocessing.get_context(END.split()[-1]).Process(target=target)
        child.start()
        child.join()
    elif CLIENT.startswith("async"):
        asyncio.run(send_async() if CLIENT == "async producer" else read_async())
    else:
        send() if CLIENT == "producer" else read()
