"""The kind and the name of a job."""

from __future__ import annotations

import re
from typing import NamedTuple

from strandline.errors import JobError, PipelineError

# Programs catch the errors of these kinds as `PipelineError`, which is a `JobError`.
_WITH_PIPELINE_ERRORS = ("pipeline", "sink", "capture")
STATE_SUFFIX = "-state"
AFTER_RENAME = "A renamed job starts over, so use an empty output to avoid duplicates"


class JobId(NamedTuple):
    """Identifies a job within its cluster."""

    kind: str
    name: str

    @property
    def title(self) -> str:
        """How a message names the job."""
        return f"{self.kind} {self.name!r}"

    @property
    def state_topic(self) -> str:
        """The compacted topic with its state."""
        return state_topic_of(self.name)

    @property
    def tag(self) -> str:
        """The metadata that marks a committed consumer group offset as a job's."""
        return f"strandline-{self.kind}"

    def error(self, sentence: str) -> JobError:
        """Return the error that ends the job."""
        return PipelineError(sentence) if self.kind in _WITH_PIPELINE_ERRORS else JobError(sentence)

    def check_name(self) -> None:
        """Reject a name that cannot be part of the names of the job's topics."""
        if not re.fullmatch(r"[\w.-]{1,240}", self.name, re.ASCII):
            raise ValueError(f"{self.title}: the name must be 1 to 240 ASCII letters, digits, '.', '_' or '-'")


def state_topic_of(name: str) -> str:
    """Return the topic with the state of the job of this name."""
    return name + STATE_SUFFIX
