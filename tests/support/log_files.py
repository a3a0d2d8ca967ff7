"""Helpers that list a partition's files and run Kafka's dump tool on them."""

import re
from pathlib import Path

from .brokers import Broker
from .tools import Tools

TIME = 1_600_000_000_000


def reports_error(line: str) -> bool:
    """Return whether a line of the dump tool's output reports an error."""
    # Ignore quoted strings: on a shared broker, internal topics contain other tests' names, which may include these
    # words.
    without_names = re.sub(r'"(?:[^"\\]|\\.)*"', "", line)
    has_keyword = re.search(r"mismatch|corrupt|invalid|exception|could not", without_names, re.I) is not None
    return has_keyword and "isvalid: true" not in line


def dump(tools: Tools, *files: Path, options: tuple[str, ...] = ()) -> list[str]:
    """Run the dump tool, assert that it reports no errors, and return its output with directories masked."""
    ran = tools.java("dump-log", "--files", ",".join(map(str, files)), *options).ok()
    output = ran.out + ran.err
    errors = [line for line in output.splitlines() if reports_error(line)]
    assert not errors, "\n".join(errors)
    directories = {str(file.parent) for file in files}
    for directory in directories:
        output = output.replace(directory, "DIR")
    return output.splitlines()


def files_of(broker: Broker, topic: str, *suffixes: str) -> list[Path]:
    """Return the files of partition 0 of a topic."""
    found = sorted((broker.data_dir / f"{topic}-0").iterdir())
    return [path for path in found if path.suffix in suffixes]
