"""Named tuples for ACLs, users, quotas and delegation tokens."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from datetime import datetime


class Acl(NamedTuple):
    """An access control entry that allows or denies an operation on a resource.

    Attributes
    ----------
    principal : str
        Principal that the entry applies to, such as `"User:alice"` or `"User:*"`.
    operation : str
        Operation, such as `"READ"`, `"WRITE"` or `"ALL"`.
    resource_type : str
        `"TOPIC"`, `"GROUP"`, `"TRANSACTIONAL_ID"` or `"CLUSTER"`. Delegation tokens also use `"USER"`
        and `"DELEGATION_TOKEN"`.
    resource_name : str
        Resource name, or `"*"` for all. The cluster resource is named `"kafka-cluster"`.
    pattern_type : str
        `"LITERAL"` (the default) for an exact match, or `"PREFIXED"` to treat `resource_name` as a prefix.
    host : str
        Client IP address, or `"*"` (the default) for any.
    permission : str
        `"ALLOW"` (the default) or `"DENY"`.
    """

    principal: str
    operation: str
    resource_type: str
    resource_name: str
    pattern_type: str = "LITERAL"
    host: str = "*"
    permission: str = "ALLOW"


class User(NamedTuple):
    """A user with SCRAM credentials.

    Attributes
    ----------
    name : str
        Username.
    mechanisms : list of str
        SCRAM mechanisms for which the user has a password.
    """

    name: str
    mechanisms: list[str]


class Quota(NamedTuple):
    """The quota for a user, a client ID, a combination of the two, or an IP address.

    The name `"<default>"` identifies a default quota.

    Attributes
    ----------
    user : str or None
        User that the quota applies to.
    client_id : str or None
        Client ID that the quota applies to.
    ip : str or None
        IP address that the quota applies to.
    limits : dict of str to float
        Limits keyed by name, such as `"producer_byte_rate"`.
    """

    user: str | None
    client_id: str | None
    ip: str | None
    limits: dict[str, float]


class DelegationToken(NamedTuple):
    """A temporary credential that lets a client authenticate as the token's owner.

    Attributes
    ----------
    token_id : str
        Token ID, used as the SCRAM username.
    hmac : str
        Secret, used as the SCRAM password. It is hidden when the token is printed.
    owner : str
        Principal that the token authenticates as.
    requester : str or None
        Principal that created the token. `None` on brokers older than Kafka 3.3.
    renewers : list of str
        Additional principals allowed to renew the token.
    issued : datetime
        Creation time, in UTC.
    expires : datetime
        Current expiry time, in UTC.
    renewable_until : datetime
        Latest possible expiry time, in UTC.
    """

    token_id: str
    hmac: str
    owner: str
    requester: str | None
    renewers: list[str]
    issued: datetime
    expires: datetime
    renewable_until: datetime

    def __repr__(self) -> str:
        """Show all fields except the HMAC."""
        fields = {**self._asdict(), "hmac": "***"}
        return f"DelegationToken({', '.join(f'{name}={value!r}' for name, value in fields.items())})"
