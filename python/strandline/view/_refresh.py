"""Computes the rows that a refresh replaces: the whole result, or only the groups that have changed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer
from strandline._sql.storage_types import carrier_cast
from strandline._sql.tables import quoted
from strandline.view import _grouping as grouping
from strandline.view._functions import unstable_calls
from strandline.view._ordering import Ordering, ordering_of
from strandline.view._results import Result

if TYPE_CHECKING:
    from strandline._sql.syntax import Name
    from strandline.view._grouping import Grouping
    from strandline.view._live_query import LiveQuery

# A full refresh is cheaper than gathering more than this share of an input, unless that is only a few rows.
_MAX_SHARE = 0.25
_FEW_ROWS = 10_000
# Gathered rows are held in memory.
_MAX_ROWS = 2_000_000
_GROUP = "\x1fgroup"


class RefreshedGroups(NamedTuple):
    """The groups that an update changed, and their new rows."""

    groups: pa.Array
    result: Result


class WholeAndHalves(NamedTuple):
    """A query's result for all rows, and its results for two halves of the groups."""

    whole: Result
    halves: list[Result]


class _SplitRun(NamedTuple):
    """A query's results for all rows, and for the groups up to and above `middle_hash`."""

    whole: Result
    halves: list[Result]
    middle_hash: int


class Refresher:
    """Plans and runs the refreshes of one query."""

    def __init__(self, query: LiveQuery, obstacle: str | None) -> None:
        """Prepare a query whose inputs are not loaded yet. An `obstacle` is a reason not to derive groups."""
        self._query = query
        self._result_slot = query.database.new_slot()
        self.unstable_calls = unstable_calls(query.spec.text)
        self.grouping: Grouping | None = None
        self.ordering = Ordering([])
        # The cached statement that refreshes derived groups.
        self._statement: str | None = None

        # The plan's basis: the result columns, the number of input loads, and the largest input.
        self._result_columns: list[list[str]] = []
        self._load_count = 0
        self._largest_input: Name | None = None
        self._reloaded_inputs: set[Name] = set()

        self._grouping_obstacle = obstacle or grouping.obstacle(query.read, self.unstable_calls, query.table_names)
        candidates = {} if self._grouping_obstacle else grouping.candidates(query.read.trees[0])
        for name, query_input in query.inputs.items():
            query_input.may_be_grouped = bool(query.by) or name in candidates

    @property
    def mode(self) -> Literal["incremental", "full"]:
        """How the view is refreshed after a change in its largest input."""
        return "incremental" if self.grouping is not None and self._largest_input in self.grouping.inputs else "full"

    @property
    def reason(self) -> str:
        """The reason for the view's refresh mode."""
        if self.grouping is None:
            return self._grouping_obstacle or (
                "no GROUP BY column in the result is computed from one input that occurs once "
                "and is not on the nullable side of a join"
            )

        origin = "by=" if self._query.by else "GROUP BY"
        reason = f"{origin} splits {self.grouped_inputs()} into independent groups"

        others = [".".join(name) for name in self._query.inputs if name not in self.grouping.inputs]
        if others:
            reason += f"; a change in {' or '.join(others)} triggers a full refresh"
        largest = self._largest_input
        if largest and self.mode == "full" and not self._query.by and self._query.inputs[largest].may_be_grouped:
            reason += f" (to avoid that for {'.'.join(largest)}, also select and group by its join key)"
        return reason

    def grouped_inputs(self) -> str:
        """Describe the grouped inputs and their grouping columns."""
        assert self.grouping is not None
        columns = ", ".join(self.grouping.columns)
        return ", ".join(f"{'.'.join(name)} ({columns})" for name in self.grouping.inputs)

    def disable(self, obstacle: str) -> None:
        """Stop deriving groups."""
        self._grouping_obstacle = obstacle
        self._use_grouping(None)
        for query_input in self._query.inputs.values():
            query_input.may_be_grouped = False

    def suggested_key(self) -> list[str]:
        """Return the GROUP BY columns of the last full result."""
        trees = self._query.read.trees
        if len(trees) != 1 or trees[0]["type"] != "SELECT_NODE":
            return []
        return self._deriver().group_by_columns()

    def _deriver(self) -> grouping.Deriver:
        query = self._query
        return grouping.Deriver(
            query.database.connection, query.read.trees[0], query.spec.params, _types(self._result_columns)
        )

    def plan(self, result: Result) -> None:
        """Choose the order and the groups after a full result, unless the previous plan still applies."""
        query = self._query
        largest = max(query.inputs, key=lambda name: len(query.inputs[name].rows.index), default=None)
        if (result.columns, query.load_count, largest) == (self._result_columns, self._load_count, self._largest_input):
            return

        self._largest_input = largest
        self._result_columns = result.columns
        self._load_count = query.load_count

        self.ordering = ordering_of(query.database.connection, query.spec.text, query.read, result.rows.column_names)
        self._use_grouping(self._declared_grouping(result) if query.by else self._derived_grouping())
        if largest is not None and self.mode == "full" and not query.by:
            self._reload_for_grouping(largest)

    def _reload_for_grouping(self, name: Name) -> None:
        """Reload an input that has outgrown the grouped one, at most once. Only a load prepares it for grouping."""
        query_input = self._query.inputs[name]
        if (
            query_input.may_be_grouped
            and name not in self._reloaded_inputs
            and self._deriver().grouping(name) is not None
        ):
            self._reloaded_inputs.add(name)
            query_input.invalidate()

    def _declared_grouping(self, result: Result) -> Grouping:
        columns = {name: query_input.schema.names for name, query_input in self._query.inputs.items()}
        return grouping.declared(self._query.by, _types(result.columns), columns)

    def _derived_grouping(self) -> Grouping | None:
        """Return the groups of the largest input that defines any, shared with inputs that are joined on them."""
        inputs = self._query.inputs
        chosen: Grouping | None = None
        by_size = sorted(inputs, key=lambda name: -len(inputs[name].rows.index))
        for name in by_size:
            columns = None if chosen is None else chosen.columns
            derived = self._deriver().grouping(name, columns) if inputs[name].rows.can_gather else None
            if chosen is None:
                chosen = derived
            elif derived is not None and derived.columns == chosen.columns:
                chosen.inputs.update(derived.inputs)
        return chosen

    def _use_grouping(self, chosen: Grouping | None) -> None:
        self.grouping = chosen
        self._statement = None
        for name, query_input in self._query.inputs.items():
            query_input.rows.group_by(None if chosen is None else chosen.inputs.get(name))

    def with_groups(self, result: Result) -> Result:
        """Add the group of each row to a result."""
        if self.grouping is None:
            return result
        self._result_slot.set(result.rows.select(self.grouping.columns))
        groups = self._query.database.fetch(f"SELECT {self.grouping.result_hash} FROM {self._result_slot.name}")
        return result._replace(groups=groups[0])

    def take_touched_groups(self) -> pa.Array:
        """Index the new input rows, and return the groups that have changed since the last call."""
        names = () if self.grouping is None else self.grouping.inputs
        touched = [self._query.inputs[name].rows.take_touched_groups() for name in names]
        return pc.unique(pa.chunked_array(touched, pa.uint64()))

    def changed_groups(self) -> RefreshedGroups | None:
        """Return the groups that the last update changed and their new rows, or `None` to ask for a full refresh."""
        query = self._query
        if self.grouping is None or query.load_count != self._load_count:
            return None

        grouped = self.grouping.inputs
        # A change in an input that is not split into groups can affect any group.
        if any(query.inputs[name].has_changed for name in query.inputs.keys() - grouped.keys()):
            return None

        groups = self.take_touched_groups()
        for name in grouped:
            index = query.inputs[name].rows.index
            max_rows = min(_MAX_ROWS, max(_FEW_ROWS, _MAX_SHARE * len(index)))
            if index.count_group_rows(groups) > max_rows:
                # With this many affected rows, an incremental refresh is not worthwhile.
                return None

        query.gather(grouped, groups)
        result = self._run_declared() if query.by else self._run_derived(self.grouping)
        if result is None:
            return None

        is_affected = pc.is_in(result.groups, groups)
        if pc.all(is_affected, min_count=0).as_py():
            return RefreshedGroups(groups, result)
        if not query.by:
            raise ValueError("the query returned a row outside the changed groups")
        # An input without the `by` columns is read in full, so it can contribute rows to other groups.
        return RefreshedGroups(groups, result.filter(is_affected))

    def _run_declared(self) -> Result | None:
        """Run a query of any kind. Return `None` if its columns have changed, as those of a PIVOT can."""
        with self._query.database.rolled_back():
            result = self._query.run()
        return self.with_groups(result) if result.columns == self._result_columns else None

    def _run_derived(self, derived: Grouping) -> Result:
        """Run a single SELECT, its casts and its group hash as one statement. Planning dominates a small refresh."""
        query = self._query
        if self._statement is None:
            types = _types(self._result_columns)
            casts = [carrier_cast(name, query.database.connection.sqltype(text)) for name, text in types.items()]
            source = f"({query.text}\n) AS result({', '.join(map(quoted, types))})"
            self._statement = f"SELECT {', '.join(casts)}, {derived.result_hash} AS {quoted(_GROUP)} FROM {source}"
        rows = query.database.fetch(self._statement, query.spec.params)
        return Result(self._result_columns, rows.drop_columns(_GROUP), rows[_GROUP])

    def whole_and_halves(self) -> WholeAndHalves:
        """Run the query on all rows, and on each half of the groups of `by`. All three runs see the same `now()`.

        The halves are omitted if their columns differ from the full result's, since that always forces a full refresh.
        """
        query = self._query

        def run() -> _SplitRun:
            whole = query.run()
            declared_grouping = self._declared_grouping(whole)
            middle_hash = self._middle_group(declared_grouping)
            conditions = [f"{declared_grouping.result_hash} {operator} {middle_hash}" for operator in ("<=", ">")]
            halves = [query.run_where(declared_grouping.inputs, condition) for condition in conditions]
            return _SplitRun(whole, halves, middle_hash)

        whole, halves, middle_hash = query.on_all_rows(run)
        self.plan(whole)
        if any(half.columns != whole.columns for half in halves):
            return WholeAndHalves(whole, [])

        lower, upper = map(self.with_groups, halves)
        # Group hashes are unsigned, but `integer` builds an int64, so pass the same bits as a signed value.
        signed_middle = middle_hash - 2**64 if middle_hash >= 2**63 else middle_hash
        bound = integer(signed_middle).cast(pa.uint64(), safe=False)
        lower = lower.filter(pc.less_equal(lower.groups, bound))
        upper = upper.filter(pc.greater(upper.groups, bound))
        return WholeAndHalves(whole, [lower, upper])

    def _middle_group(self, declared: Grouping) -> int:
        """Return a hash value that splits the groups into two non-empty halves, if there are at least two groups."""
        tables = [self._query.inputs[name].rows.table_sql for name in declared.inputs]
        groups = " UNION ALL ".join(f"SELECT {declared.result_hash} FROM ({table})" for table in tables)
        ends = self._query.database.fetch(f"SELECT min(hash), max(hash) FROM ({groups}) AS groups(hash)")
        return sum(column[0].as_py() or 0 for column in ends.columns) // 2


def _types(columns: list[list[str]]) -> dict[str, str]:
    return {column[0]: column[1] for column in columns}
