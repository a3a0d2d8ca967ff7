"""Removes group members and aborts transactions that a test left in a shared cluster, as if they had timed out."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from strandline.errors import GroupIdNotFoundError, UnknownMemberIdError

if TYPE_CHECKING:
    from strandline import Cluster


class _Member(NamedTuple):
    group_id: str
    member_id: str


class _OpenClients(NamedTuple):
    """The group members and open transactions of a cluster."""

    members: set[_Member]
    transactional_ids: set[str]


class Leftovers:
    """Tracks the group members and transactions that a test leaves open."""

    def __init__(self, cluster: Cluster, keeps_older: bool) -> None:
        """Start tracking. With `keeps_older`, existing members and transactions belong to a fixture and are kept."""
        self._cluster = cluster
        self._kept = self._find_open() if keeps_older else _OpenClients(set(), set())

    def _find_open(self) -> _OpenClients:
        admin = self._cluster.admin()
        members = set()
        for group in admin.list_groups():
            with suppress(GroupIdNotFoundError):
                if group.state != "Empty":
                    [described] = admin.describe_groups([group.group_id])
                    members |= {_Member(group.group_id, member.member_id) for member in described.members}
        transactions = admin.list_transactions(["Ongoing"])
        return _OpenClients(members, {transaction.transactional_id for transaction in transactions})

    def end(self) -> None:
        """Remove the leftover group members and abort the leftover transactions."""
        found = self._find_open()
        for group_id, member_id in found.members - self._kept.members:
            with suppress(GroupIdNotFoundError, UnknownMemberIdError):
                self._cluster.end_session(group_id, member_id)
        for transactional_id in found.transactional_ids - self._kept.transactional_ids:
            self._cluster.admin().abort_transaction(transactional_id)
