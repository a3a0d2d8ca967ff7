"""Derives a run's inputs, outputs, crash points and progress from the broker's request log.

Request numbers are the only ordering within a run. The program's own events are positioned in the log by marker
requests, so clocks are never compared.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from strandline.explore._schedule import COMMITS, WRITES, Commit, Nth

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._base.partitions import Partition
    from strandline.explore._schedule import Point
    from strandline.results import Request

# The `client.id` prefix of the explorer's own requests.
EXPLORER = "strandline-explorer"
_FETCHES = ("Fetch", "ShareFetch")


class Input(NamedTuple):
    """A partition that one of the program's groups reads."""

    group_id: str
    topic: str
    partition: int
    is_queue: bool


class RequestSpan(NamedTuple):
    """The numbers of the first and last requests that mention a group."""

    first: int
    last: int


class Traffic:
    """The requests that the program sent in one run."""

    def __init__(self) -> None:
        """Start with an empty request log."""
        # The first request number that `add` needs to see. Earlier requests can no longer change.
        self.start = 0
        self.last_request = -1
        # The request number of each of the explorer's marker requests, by its client ID.
        self.marks: dict[str, int] = {}
        self.has_transactions = False
        self.last_produce = -1
        # The log rows of each of the program's requests, by request number.
        self._requests: dict[int, list[Request]] = {}
        self._open_requests: list[Request] = []
        self._broken_connections: set[int] = set()
        # The faulted requests that `take_interrupted` has already returned.
        self._claimed_requests: set[int] = set()
        self.request_span_by_group: dict[str, RequestSpan] = {}
        self._fetch_numbers: list[int] = []
        self._fetched_partitions: set[Partition] = set()
        self._inputs: set[Input] = set()
        self._progress_events: set[tuple[object, ...]] = set()

    def add(self, rows: Iterable[Request]) -> bool:
        """Ingest the rows starting at `start`, and return whether they show progress.

        Idle polls and repeated commits do not count as progress.
        """
        # A request that covers several partitions has several rows, which share its number.
        requests: dict[int, list[Request]] = {}
        for row in rows:
            requests.setdefault(row.number, []).append(row)

        # A killed instance's request never completes, so stop tracking open requests once they are old enough.
        self.last_request = max(requests, default=self.last_request)
        self._open_requests = [
            request_rows[0]
            for number, request_rows in requests.items()
            if not request_rows[0].done and number > self.last_request - 200
        ]
        self.start = min((row.number for row in self._open_requests), default=self.last_request + 1)

        progress_count = len(self._progress_events)
        for number, request_rows in requests.items():
            # The explorer's own requests are markers, which position the program's events in the request log.
            if request_rows[0].client_id.startswith(EXPLORER):
                self.marks[request_rows[0].client_id] = number
            elif self._requests.get(number) != request_rows:
                if number not in self._requests and request_rows[0].api in _FETCHES:
                    self._fetch_numbers.append(number)
                self._requests[number] = request_rows
                for row in request_rows:
                    self._note_request(row)
        return len(self._progress_events) > progress_count

    def has_requests(self) -> bool:
        """Return whether the program has sent a request to the cluster of this run."""
        return bool(self._requests)

    def _note_request(self, row: Request) -> None:
        """Update the groups, inputs and progress from one row of the broker's request log."""
        self.has_transactions |= row.transactional_id is not None
        if row.fault:
            # The broker injected a fault into this request, so later requests on its connection may never complete.
            self._broken_connections.add(row.connection)
        if row.group_id is not None:
            first, last = self.request_span_by_group.get(row.group_id, (row.number, 0))
            self.request_span_by_group[row.group_id] = RequestSpan(first, max(last, row.number))

        if row.topic is not None and row.partition is not None:
            if row.api == "Fetch":
                self._fetched_partitions.add((row.topic, row.partition))
            elif row.group_id is not None and row.api in (*COMMITS, "OffsetFetch", "ShareFetch"):
                self._inputs.add(Input(row.group_id, row.topic, row.partition, row.api == "ShareFetch"))

        if row.api == "Produce":
            self.last_produce = max(self.last_produce, row.number)
        # Progress is a new element in this set. A commit is keyed by its content, so repeating it adds nothing.
        if row.api == "OffsetCommit":
            self._progress_events.add((row.group_id, row.topic, row.partition, row.offset, row.error))
        elif row.api in WRITES or row.api == "SyncGroup" or (row.api in _FETCHES and row.records):
            self._progress_events.add((row.number, row.done))

    def inputs(self) -> set[Input]:
        """Return the partitions whose offsets a group uses, plus any fetched partitions of the same topics."""
        return self._inputs | {
            source._replace(partition=partition)
            for source in self._inputs
            for topic, partition in self._fetched_partitions
            if topic == source.topic
        }

    def current_inputs(self, usual: frozenset[Input], since: int, has_new_groups: bool) -> frozenset[Input]:
        """Return the inputs, excluding groups that were replaced by the instance started after request `since`.

        `usual` holds the inputs of the groups common to all fault-free runs. If those runs had no other groups, a
        common group ID may still be one that changes slowly, such as a timestamp.
        """
        inputs = usual | self.inputs()
        usual_groups = {source.group_id for source in usual}
        new_groups = {group for group, (first, _) in self.request_span_by_group.items() if first > since} - usual_groups

        taken_topics = {source.topic for source in inputs if source.group_id in new_groups}
        kept_groups = new_groups | {
            group
            for group in usual_groups
            if has_new_groups or self.request_span_by_group.get(group, RequestSpan(-1, -1)).last > since
        }
        return frozenset(
            source for source in inputs if source.group_id in kept_groups or source.topic not in taken_topics
        )

    def topics(self) -> set[str]:
        """Return the topics that the program has read or written."""
        return {
            *(topic for topic, _ in self._fetched_partitions),
            *(known.topic for known in self._inputs),
            *self.written(),
        }

    def written(self) -> list[str]:
        """Return the topics that the program has written to."""
        return sorted({row.topic for row in self.writes() if row.api == "Produce" and row.topic and not row.error})

    def writes(self) -> list[Request]:
        """Return the rows of the requests that can be crash points."""
        return [row for parts in self._requests.values() if parts[0].api in WRITES for row in parts]

    def take_interrupted(self, api: str, fault: str) -> int | None:
        """Return the number of the next request affected by this fault, reporting each request only once.

        A response fault counts only after the broker has executed the request.
        """
        for number, (row, *_) in self._requests.items():
            if (
                (row.api, row.fault) == (api, fault)
                and (row.done or fault == "held")
                and number not in self._claimed_requests
            ):
                self._claimed_requests.add(number)
                return number
        return None

    def has_in_flight(self, since: int) -> bool:
        """Return whether a write or group join after `since` is in flight.

        Connections with a fault are ignored, because their requests may never complete.
        """
        waiting = (row for row in self._open_requests if row.api in (*WRITES, "JoinGroup", "SyncGroup"))
        return any(row.number > since and row.connection not in self._broken_connections for row in waiting)

    def first_fetch(self, since: int = -1) -> int | None:
        """Return the number of the first fetch after request `since`."""
        return next((number for number in self._fetch_numbers if number > since), None)

    def points(self, since: int, until: float, after: float = -1) -> list[Point]:
        """Return the crash points among the requests between `since` and `until`.

        Only requests that follow both the instance's first fetch and `after` are included.
        """
        after = max(after, self.first_fetch(since) or -1)

        counts: Counter[str] = Counter()
        points: dict[Point, Request] = {}
        for request_rows in self._requests.values():
            api = request_rows[0].api
            if api not in WRITES or not since < request_rows[0].number <= until:
                continue
            counts[api] += 1
            # Timers send commits, so their count differs between runs. A commit is identified by its offset instead.
            if api not in COMMITS:
                points[Nth(api, counts[api])] = request_rows[0]
                continue
            commits = (
                Commit(api, row.topic, row.partition, row.offset)
                for row in request_rows
                if row.topic is not None and row.partition is not None and row.offset
            )
            if new_commit := next((commit for commit in commits if commit not in points), None):
                points[new_commit] = request_rows[0]
        return [point for point, row in points.items() if row.number > after]
