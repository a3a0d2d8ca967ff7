"""Helpers that apply the fix suggested in a job's error message, verbatim."""

import re
from typing import Any

import pytest

import strandline as sl


def failure(job: Any, pattern: str) -> str:
    """Run a job that must fail, and return the error message."""
    with pytest.raises(sl.JobError, match=pattern) as raised:
        job.run(until="latest")
    return str(raised.value)


def follow_reset(job: Any, message: str, argument: str) -> None:
    """Make the suggested `reset(argument=...)` call, or `reset()` if `argument` is empty, then run the job."""
    call = re.search(rf"reset\({argument}=[^)]*\)" if argument else r"reset\(\)", message)
    assert call is not None, message
    eval(f"job.{call[0]}", {"job": job})
    job.run(until="latest")


def options_in(message: str, name: str) -> dict[str, Any]:
    """Extract the suggested `name=...` keyword argument, whose value must be a string or a list."""
    option = re.search(rf'\b{name}=("[^"]*"|\[[^]]*\])', message)
    assert option is not None, message
    return {name: eval(option[1], {"sl": sl})}


def statement_in(message: str) -> str:
    """Return the SQL statement at the end of a message."""
    statement = re.search(r"\brun ([A-Z]{4,} .*)", message)
    assert statement is not None, message
    return statement[1]
