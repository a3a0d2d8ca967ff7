"""Closing a consumer commits the result of its last poll only if the loop over it was exhausted."""

import asyncio
import itertools
from collections.abc import Callable, Iterator

import pytest

import strandline as sl

Messages = list[sl.Message]


def break_at_last(messages: Messages) -> None:
    for message in messages:
        if message is messages[-1]:
            break


def break_at_last_in_reverse(messages: Messages) -> None:
    for message in reversed(messages):
        if message is messages[0]:
            break


def return_from_enumerate(messages: Messages) -> None:
    for number, _ in enumerate(messages, 1):
        if number == len(messages):
            return


def break_from_generator(messages: Messages) -> None:
    def passed_on() -> Iterator[sl.Message]:
        yield from messages

    for message in passed_on():
        if message is messages[-1]:
            break


def break_after_inner_loop(messages: Messages) -> None:
    for _ in messages:
        assert [message.offset for message in messages] == [0, 1]
        break


def search_then_loop(messages: Messages) -> None:
    assert any(message.offset == 0 for message in messages)
    list(messages)


def loop_with_inner_search(messages: Messages) -> None:
    for message in messages:
        assert any(other is message for other in messages)


def loop_then_break(messages: Messages) -> None:
    list(messages)
    break_at_last(messages)


UNFINISHED: dict[str, Callable[[Messages], object]] = {
    "break": break_at_last,
    "reversed": break_at_last_in_reverse,
    "enumerate": return_from_enumerate,
    "generator": break_from_generator,
    "nested": break_after_inner_loop,
    "second loop": loop_then_break,
    "takewhile": lambda messages: list(itertools.takewhile(lambda message: message.offset < 1, messages)),
    "iter": iter,
}
FINISHED: dict[str, Callable[[Messages], object]] = {
    "whole loop": lambda messages: [message.value for message in messages],
    "whole reversed": lambda messages: list(reversed(messages)),
    "earlier search": search_then_loop,
    "inner search": loop_with_inner_search,
    "no loop": len,
}


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "asyncio"])
def test_only_an_exhausted_loop_commits_its_messages(cluster: sl.Cluster, topic: sl.Topic, is_async: bool) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, [{"number": 0}, {"number": 1}])

    def use_poll(group_id: str, use: Callable[[Messages], object]) -> None:
        with cluster.consumer(group_id=group_id, start="earliest") as consumer:
            consumer.assign([(topic.name, 0)])
            use(consumer.poll(timeout=30))

    async def use_async_poll(group_id: str, use: Callable[[Messages], object]) -> None:
        async with cluster.async_consumer(group_id=group_id, start="earliest") as consumer:
            consumer.assign([(topic.name, 0)])
            use(await consumer.poll(timeout=30))

    committed = {}
    for name, use in (UNFINISHED | FINISHED).items():
        group_id = f"{topic.name} {name}"
        if is_async:
            asyncio.run(use_async_poll(group_id, use))
        else:
            use_poll(group_id, use)
        committed[name] = cluster.group(group_id).lag()[topic.name, 0].committed

    assert committed == dict.fromkeys(UNFINISHED, 0) | dict.fromkeys(FINISHED, 2)
