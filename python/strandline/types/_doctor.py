"""Named tuples for the results of `Client.doctor`."""

from __future__ import annotations

from typing import NamedTuple


class Finding(NamedTuple):
    """The result of one `Client.doctor` check.

    Attributes
    ----------
    severity : str
        `"problem"`, `"warning"`, `"fine"`, or `"unknown"` if the check could not run.
    code : str
        Machine-readable identifier, such as `"topic-missing"`.
    text : str
        Explanation and suggested fix.
    """

    severity: str
    code: str
    text: str

    def __str__(self) -> str:
        return f"{self.severity}: {self.text}"


class Diagnosis(NamedTuple):
    """The result of `Client.doctor`.

    Attributes
    ----------
    findings : list of Finding
        Results of the checks, most severe first.
    """

    findings: list[Finding]

    @property
    def ok(self) -> bool:
        """Whether no problems were found. Warnings do not count as problems."""
        return all(finding.severity != "problem" for finding in self.findings)

    def __repr__(self) -> str:
        """Show one line for each finding."""
        return "\n".join(map(str, self.findings))

    def _repr_html_(self) -> str:
        from strandline._base import html

        return html.diagnosis(self)
