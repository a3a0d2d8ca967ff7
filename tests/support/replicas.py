"""Expected results and crash injection for tests that replicate views and captured tables."""

import random
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline._sql.tables import quoted
from support.lakes import delta_rows
from support.pipelines import CrashError

#: One view column per scalar type, computed from the integer `n`, with distinct values for 1, 2 and 3.
SCALARS = {
    "sum(n) a.B": "n::HUGEINT * 10000000000000000000000",
    "unsigned": "n::UBIGINT",
    "flag": "[true, false, NULL][n]",
    "double": "['nan'::DOUBLE, '-inf', 0.1::DOUBLE + 0.2][n]",
    "float": "(n / 3)::FLOAT",
    "decimal": "(n / 4)::DECIMAL(9, 2)",
    "text": r"""['', 'é "x" \', NULL][n]""",
    "blob": "unhex('ff0' || n)",
    "date": "DATE '2026-01-01' + n::INT",
    "timestamp": "TIMESTAMP '2026-01-01' + to_microseconds(n)",
    "zoned": "TIMESTAMPTZ '2026-01-01 00:00:00+02' + to_microseconds(n)",
    "time": "TIME '01:02:03' + to_microseconds(n)",
    "interval": "to_days(n::INT) + to_seconds(n)",
    "uuid": "('00000000-0000-0000-0000-00000000000' || n)::UUID",
}
_AS_TEXT = ("UUID", "JSON", "TIME", "TIME WITH TIME ZONE", "INTERVAL", "TIMESTAMP_NS")


def select_list(columns: dict[str, str]) -> str:
    return ", ".join(f"{expression} AS {quoted(name)}" for name, expression in columns.items())


def as_bag(rows: Iterable[dict[str, Any]]) -> Counter[str]:
    """Return rows in a form that ignores row and column order, and in which NaN equals NaN."""
    return Counter(repr(sorted((name, str(value), value is None) for name, value in row.items())) for row in rows)


def queried(client: sl.Cluster | sl.Client, source: str) -> Counter[str]:
    """Query a table with SQL, casting the types that Delta does not support to text."""
    relation = client.sql(f"FROM {source}")
    columns = {}
    for name, kind in zip(relation.columns, relation.types, strict=True):
        columns[name] = f"{quoted(name)}::VARCHAR" if str(kind) in _AS_TEXT else quoted(name)
    return as_bag(pa.table(relation.project(select_list(columns))).to_pylist())


def exported(path: Path) -> Counter[str]:
    return as_bag(delta_rows(path).to_pylist())


class Crashes:
    """Raises `CrashError` at random, before or after chosen methods."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, seed: int, *methods: tuple[type, str]) -> None:
        self.count = 0
        self._rate = 0.0
        self._chance = random.Random(seed)
        for owner, name in methods:
            monkeypatch.setattr(owner, name, self._wrapped(getattr(owner, name)))

    def _wrapped(self, method: Any) -> Any:
        def crashing(*arguments: Any, **options: Any) -> Any:
            self._maybe_crash()
            result = method(*arguments, **options)
            self._maybe_crash()
            return result

        return crashing

    def _maybe_crash(self) -> None:
        if self._chance.random() < self._rate:
            self.count += 1
            raise CrashError

    def survives(self, job: Any) -> bool:
        """Run a job with crashes enabled, and return whether it caught up without crashing."""
        self._rate = 0.08
        try:
            job.run(until="latest")
        except CrashError:
            return False
        finally:
            self._rate = 0
        return True
