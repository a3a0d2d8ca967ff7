"""Follows the advice in a job's error message literally."""

import re
from typing import Any

import pytest

import strandline as sl


def failure(job: Any, pattern: str) -> str:
    """Run a job that must fail, and return its message."""
    with pytest.raises(sl.JobError, match=pattern) as raised:
        job.run(until="latest")
    return str(raised.value)


def follow_reset(job: Any, message: str, argument: str) -> None:
    """Make the recommended `reset` call whose first argument has this name, and run the job."""
    call = re.search(rf"reset\({argument}=[^)]*\)" if argument else r"reset\(\)", message)
    assert call is not None, message
    eval(f"job.{call[0]}", {"job": job})
    job.run(until="latest")


def options_in(message: str, name: str) -> dict[str, Any]:
    """Return the recommended keyword argument with this name, whose value is a string or a list."""
    option = re.search(rf'\b{name}=("[^"]*"|\[[^]]*\])', message)
    assert option is not None, message
    return {name: eval(option[1], {"sl": sl})}


def statement_in(message: str) -> str:
    """Return the SQL statement at the end of a message."""
    statement = re.search(r"\brun ([A-Z]{4,} .*)", message)
    assert statement is not None, message
    return statement[1]
