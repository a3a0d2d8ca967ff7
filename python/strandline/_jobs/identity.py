"""A job's identity: its kind and name."""

from __future__ import annotations

import re
from typing import NamedTuple

from strandline.errors import JobError, PipelineError

# These kinds of job raise `PipelineError`, a subclass of `JobError`, because applications catch that class.
_WITH_PIPELINE_ERRORS = ("pipeline", "sink", "capture")
STATE_SUFFIX = "-state"
AFTER_RENAME = "A renamed job starts over, so use an empty output to avoid duplicates"


class JobId(NamedTuple):
    """Identifies a job within its cluster."""

    kind: str
    name: str

    @property
    def title(self) -> str:
        """The job's name as it appears in messages, such as `pipeline 'orders'`."""
        return f"{self.kind} {self.name!r}"

    @property
    def state_topic(self) -> str:
        """The name of the compacted topic that stores the job's state."""
        return state_topic_of(self.name)

    @property
    def tag(self) -> str:
        """The offset metadata that marks a consumer group commit as coming from a job."""
        return f"strandline-{self.kind}"

    def error(self, message: str) -> JobError:
        """Return a fatal error of the class that this kind of job raises."""
        return PipelineError(message) if self.kind in _WITH_PIPELINE_ERRORS else JobError(message)

    def check_name(self) -> None:
        """Reject a name that is not valid as part of a topic name."""
        if not re.fullmatch(r"[\w.-]{1,240}", self.name, re.ASCII):
            raise ValueError(f"{self.title}: the name must be 1 to 240 ASCII letters, digits, '.', '_' or '-'")


def state_topic_of(name: str) -> str:
    """Return the name of a job's state topic."""
    return name + STATE_SUFFIX
