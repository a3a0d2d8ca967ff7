"""Ends the group members and the transactions that a test has left in a shared cluster, as their timeouts would."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from strandline.errors import GroupIdNotFoundError, UnknownMemberIdError

if TYPE_CHECKING:
    from strandline import Cluster


class Leftovers:
    """What is open in a cluster after a test."""

    def __init__(self, cluster: Cluster, keeps_older: bool) -> None:
        """Begin a test. With `keeps_older`, what is open already belongs to a fixture, and stays."""
        self._cluster = cluster
        self._members, self._transactions = self._open() if keeps_older else (set(), set())

    def _open(self) -> tuple[set[tuple[str, str]], set[str]]:
        admin, members = self._cluster.admin(), set()
        for group in admin.list_groups():
            with suppress(GroupIdNotFoundError):
                if group.state != "Empty":
                    [described] = admin.describe_groups([group.group_id])
                    members |= {(group.group_id, member.member_id) for member in described.members}
        return members, {transaction.transactional_id for transaction in admin.list_transactions(["Ongoing"])}

    def end(self) -> None:
        """End what the test has begun."""
        members, transactions = self._open()
        for group_id, member_id in members - self._members:
            with suppress(GroupIdNotFoundError, UnknownMemberIdError):
                self._cluster.end_session(group_id, member_id)
        for transactional_id in transactions - self._transactions:
            self._cluster.admin().abort_transaction(transactional_id)
