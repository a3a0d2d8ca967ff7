"""Detects that a log has lost records that a job has read, even if new records have reused their offsets.

An unclean leader election, a restore, or a power loss with `write.caching` removes the end of a log. Each of them
starts a new leader epoch. A job therefore saves the epoch of the last offset that it has read, and asks every new
leader where that epoch ends (KIP-320).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline.scan._ends import UncheckedEnds

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._jobs.topics import Ranges
    from strandline._strandline import Topic


class EpochRange(NamedTuple):
    """The offsets that one leader epoch has written, from the epoch's first offset up to a job's position."""

    epoch: int
    start: int
    end: int


class _EpochStart(NamedTuple):
    epoch: int
    offset: int


class LeaderEpochs:
    """Tracks the leader epochs of the records that a job reads from one topic.

    Call `find_lost` after looking up the log's end offsets, and before reading up to them. A record's epoch is then
    known before the record is read, so a rewrite during the read cannot go unnoticed.
    """

    def __init__(self, topic: Topic) -> None:
        """Initialize without sending a request."""
        self._topic = topic
        # The epoch of the furthest offset that was read in each partition.
        self._last_read: dict[int, EpochRange] = {}
        # Each partition's leader epoch at the last check, and the epochs back to the job's position, newest first.
        self._checked_epochs: dict[int, int] = {}
        self._histories: dict[int, list[_EpochStart]] = {}

    def restore(self, saved: Mapping[int, EpochRange]) -> None:
        """Add the epochs from a checkpoint. The next call of `find_lost` checks them."""
        self._checked_epochs = {}
        self._histories = {}
        self._note_read(saved)

    def ranges_at(self, positions: Mapping[int, int]) -> dict[int, EpochRange]:
        """Return the epochs to save with these positions. This sends no request."""
        ranges = self._known_ranges(positions)
        self._note_read(ranges)
        return self._last_read | ranges

    def find_lost(self, log: Ranges, positions: Mapping[int, int]) -> dict[int, range]:
        """Return the offsets that were read and then lost, by partition. Only a leader change causes requests."""
        self._note_read(self._known_ranges(positions))

        new_epochs = {}
        for partition, epoch in enumerate(self._topic._leader_epochs()):
            if partition in log and epoch > self._checked_epochs.get(partition, -1):
                new_epochs[partition] = epoch
        if not new_epochs:
            return {}

        if lost := self._lost_offsets(new_epochs):
            return lost

        oldest_needed = {partition: max(log[partition][0], positions.get(partition, 0) - 1) for partition in new_epochs}
        self._histories |= self._load_histories(new_epochs, oldest_needed)
        self._checked_epochs |= new_epochs
        self._note_read(self._known_ranges(positions))
        return {}

    def _note_read(self, ranges: Mapping[int, EpochRange]) -> None:
        for partition, read in ranges.items():
            if partition not in self._last_read or self._last_read[partition].end < read.end:
                self._last_read[partition] = read

    def _known_ranges(self, positions: Mapping[int, int]) -> dict[int, EpochRange]:
        """Return the epoch of the offset before each position, if it is known."""
        ranges = {}
        for partition, position in positions.items():
            for epoch, start in self._histories.get(partition, []):
                if start < position:
                    ranges[partition] = EpochRange(epoch, start, position)
                    break
        return ranges

    def _lost_offsets(self, leader_epochs: Mapping[int, int]) -> dict[int, range]:
        """Compare the epochs that were read with the logs of the current leaders."""
        queries = []
        for partition, read in self._last_read.items():
            if leader_epochs.get(partition, read.epoch) != read.epoch:
                queries.append((partition, leader_epochs[partition], read.epoch))
        epoch_ends = self._topic._epoch_ends(queries) if queries else {}

        lost = {}
        for partition, leader_epoch, _ in queries:
            read = self._last_read[partition]
            if partition in epoch_ends:
                epoch, end = epoch_ends[partition]
                # If the whole epoch is missing, an earlier one may extend into its offsets.
                lost_from = end if epoch == read.epoch else min(end, read.start)
            elif leader_epoch < read.epoch:
                lost_from = read.start
            else:
                # The broker does not store epochs.
                continue

            offsets = range(lost_from, read.end)
            if offsets and not self._is_gap(partition, offsets):
                lost[partition] = offsets
        return lost

    def _is_gap(self, partition: int, offsets: range) -> bool:
        """Return whether the log extends past these offsets, but has no record at any of them.

        A replica that has copied a compacted log assigns the gaps to the preceding epoch, although nothing was lost.
        """
        scan = self._topic._job_scan(
            {partition: offsets.start},
            UncheckedEnds({partition: offsets.stop}),
            partitions=[partition],
            columns=["offset"],
            isolation_level="read_uncommitted",
        )
        return scan._ranges[partition][1] >= offsets.stop and not scan.limit(1).to_pyarrow().num_rows

    def _load_histories(
        self, leader_epochs: Mapping[int, int], oldest_needed: Mapping[int, int]
    ) -> dict[int, list[_EpochStart]]:
        """Walk back from each leader's epoch to the epoch that contains the oldest needed offset."""
        histories: dict[int, list[_EpochStart]] = {partition: [] for partition in leader_epochs}
        pending = dict(leader_epochs)
        while pending:
            # An epoch starts where the previous one ends.
            queries = [(index, leader_epochs[index], epoch - 1) for index, epoch in pending.items() if epoch > 0]
            previous_ends = self._topic._epoch_ends(queries) if queries else {}

            earlier_epochs = {}
            for partition, epoch in pending.items():
                if epoch == 0:
                    histories[partition].append(_EpochStart(epoch, 0))
                elif partition in previous_ends:
                    previous_epoch, start = previous_ends[partition]
                    histories[partition].append(_EpochStart(epoch, start))
                    if start > oldest_needed[partition]:
                        earlier_epochs[partition] = previous_epoch
            pending = earlier_epochs
        return histories
