"""Parses the manual's table of the permissions and Kafka version that each client feature requires."""

import re
from typing import NamedTuple

from strandline.types import Acl
from support.manual import DOCS

_GRANT = re.compile(r"([A-Z_, ]+) on (?:the )?(topic|group|transactional ID|cluster)s?([^(]*)(?:\(.*\))?")


class Requirements(NamedTuple):
    """One row of the table."""

    permissions: str
    version: tuple[int, int]

    def acls(self, user: str, names: dict[str, str]) -> list[Acl]:
        """Return the permissions as ACLs. `names` replaces the table's placeholders."""
        if self.permissions == "No others":
            return []
        acls = []
        for grant in self.permissions.split("; "):
            parsed = _GRANT.fullmatch(grant)
            assert parsed, grant
            operations, kind, resources = parsed.groups()
            resource_type = kind.upper().replace(" ", "_")
            for resource in re.findall(r"`(.*?)`", resources) or ["kafka-cluster"]:
                name = re.sub("[A-Z]+", lambda placeholder: names[placeholder[0]], resource)
                pattern_type = "LITERAL"
                if name != "*" and name.endswith("*"):
                    name = name.removesuffix("*")
                    pattern_type = "PREFIXED"
                for operation in operations.split(", "):
                    acls.append(Acl(f"User:{user}", operation, resource_type, name, pattern_type=pattern_type))
        return acls


def documented() -> dict[str, Requirements]:
    """Return the rows by feature."""
    page = (DOCS / "reference" / "external-clusters.md").read_text()
    rows = re.findall(r"^\| (.*) \| (.*) \| (\d+)\.(\d+) \|$", page, re.MULTILINE)
    return {feature: Requirements(grants, (int(major), int(minor))) for feature, grants, major, minor in rows}
