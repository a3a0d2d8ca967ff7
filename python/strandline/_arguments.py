"""The kinds of arguments: their types, their error, and the converters of the extension module."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import timedelta
from os import PathLike
from typing import Any, TypeAlias

from strandline._strandline import DataDirTopic, Topic, _Convert

convert = _Convert

Duration: TypeAlias = float | str | timedelta
Size: TypeAlias = int | str
PathName: TypeAlias = str | PathLike[str]
Paths: TypeAlias = PathName | Iterable[PathName]
TopicName: TypeAlias = str | Topic | DataDirTopic
Topics: TypeAlias = TopicName | Iterable[TopicName]
Names: TypeAlias = str | Iterable[str]
Numbers: TypeAlias = int | Iterable[int]
Partition: TypeAlias = tuple[TopicName, int]
Partitions: TypeAlias = Partition | Iterable[Partition]
Configs: TypeAlias = Mapping[str, Any]
# The path is that of a properties file.
Settings: TypeAlias = Configs | PathName


class ArgumentError(TypeError, ValueError):
    """An argument is not of the kind that its parameter takes.

    Text such as "soon" for a duration can be seen as a wrong type or as a wrong value, so programs catch either.
    """
