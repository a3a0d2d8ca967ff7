"""The batching check tolerates rounding, does not repeat itself, and can be disabled."""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs import service
from support.pipelines import pipeline, send, written
from support.waiting import until

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

LAYOUTS: dict[str, Callable[[Any], pa.Array]] = {
    "float64": pa.array,
    "float32": lambda scores: pa.array(scores, pa.float32()),
    "list": lambda scores: pa.array([[score, 1.0] for score in scores]),
    "struct": lambda scores: pa.array([{"label": "cat", "scores": [score]} for score in scores]),
    "map": lambda scores: pa.array([[("cat", score)] for score in scores], pa.map_(pa.string(), pa.float64())),
    "float16": lambda scores: pa.FixedSizeListArray.from_arrays(pa.array(scores.astype(np.float16)), 1),
    "tensor": lambda scores: pa.FixedShapeTensorArray.from_numpy_ndarray(scores.reshape(-1, 1)),
}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


class SamplingModel:
    """Returns different results in every call."""

    def __init__(self) -> None:
        self.calls = 0
        self._samples = itertools.count()

    def __call__(self, events: pa.Table) -> pa.Table:
        self.calls += 1
        return pa.table({"ts": [next(self._samples) for _ in range(events.num_rows)]})


def apply_model(layout: str, error_per_row: float) -> Any:
    """Apply a model whose scores depend on the batch size."""

    def model(events: pa.Table) -> pa.Table:
        scores = events["n"].to_numpy() % 3 / 7 + error_per_row * events.num_rows
        return pa.table({"score": LAYOUTS[layout](scores)})

    job = sl.Pipeline(None, "p", model, inputs={"events": "in"}, output="out")
    return job.apply({"events": pa.table({"n": range(20)})}, frame="pyarrow")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_rounding_passes_the_check(layout: str) -> None:
    error_per_row = 5e-5 if layout == "float16" else 1e-7

    assert apply_model(layout, error_per_row).num_rows == 20


@pytest.mark.parametrize("layout", LAYOUTS)
def test_larger_differences_fail_the_check(layout: str) -> None:
    with pytest.raises(sl.PipelineError, match="different values of 'score'"):
        apply_model(layout, 0.01)


def apply_scores(layout: str, scores: Any, batched_scores: Any) -> Any:
    """Apply a model that returns `scores` for all rows together, and `batched_scores` for fewer."""

    def model(events: pa.Table) -> pa.Table:
        chosen = scores if events.num_rows == len(scores) else batched_scores
        rows = events["n"].to_numpy()
        return pa.table({"n": rows, "score": LAYOUTS[layout](chosen[rows])})

    job = sl.Pipeline(None, "p", model, inputs={"events": "in"}, output="out")
    return job.apply({"events": pa.table({"n": range(len(scores))})}, frame="pyarrow")


@pytest.mark.parametrize("layout", ["float64", "float32", "struct", "map", "tensor"])
@pytest.mark.parametrize("scale", [1e-20, 1e-6, 1.0, 1e9])
def test_tolerance_is_relative_at_every_scale(layout: str, scale: float) -> None:
    scores = np.linspace(1, 2, 20) * scale

    assert apply_scores(layout, scores, scores * 1.00009).num_rows == 20
    with pytest.raises(sl.PipelineError, match="different values of 'score'"):
        apply_scores(layout, scores, scores * 1.0003)


def test_float16_has_a_wider_tolerance() -> None:
    scores = np.linspace(1, 2, 20) / 1000

    assert apply_scores("float16", scores, scores * 1.009).num_rows == 20
    with pytest.raises(sl.PipelineError, match="different values of 'score'"):
        apply_scores("float16", scores, scores * 1.03)


@pytest.mark.parametrize("layout", ["float64", "struct"])
def test_an_outlier_does_not_hide_differences_in_small_values(layout: str) -> None:
    with pytest.raises(sl.PipelineError, match="different values of 'score'"):
        apply_scores(layout, np.array([1e9] + [0.001] * 19), np.array([1e9] + [0.0014] * 19))
    with pytest.raises(sl.PipelineError, match="different values of 'score'"):
        apply_scores(layout, np.array([1.0] + [5e-5] * 19), np.array([1.0] + [7e-5] * 19))


@pytest.mark.parametrize("layout", ["float64", "struct"])
def test_float32_noise_around_zero_passes_the_check(layout: str) -> None:
    assert apply_scores(layout, np.array([0.9] + [6e-8] * 19), np.array([0.9] + [-1.2e-7] * 19)).num_rows == 20


def test_each_column_and_struct_field_has_its_own_tolerance() -> None:
    def model(events: pa.Table) -> pa.Table:
        count = events.num_rows
        stats = [{"large": 5.0, "small": 1e-9 * (1 + count / 5000)}] * count
        return pa.table({"half": pa.array(np.ones(count, np.float16)), "stats": stats})

    job = sl.Pipeline(None, "p", model, inputs={"events": "in"}, output="out")
    with pytest.raises(sl.PipelineError, match="different values of 'stats'"):
        job.apply({"events": pa.table({"n": range(20)})}, frame="pyarrow")


@pytest.mark.parametrize("query", ["SELECT max(ts) AS ts FROM events", SamplingModel()], ids=["sql", "function"])
def test_every_run_raises_before_it_commits_a_wrong_result(cluster: sl.Cluster, query: Any) -> None:
    send(cluster, range(4))
    job = pipeline(cluster, query, window=None)

    for _ in range(2):
        with pytest.raises(sl.PipelineError, match=r"would depend on timing.* pass check=False"):
            job.run(until="latest")
        assert written(cluster) == []

    assert job.run(until="latest", check=False).read == 4


def test_aggregate_of_a_single_row_raises_before_it_commits(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="returns rows for a batch without new rows"):
        pipeline(cluster, "SELECT sum(ts) AS ts FROM events", window=None).run(until="latest")
    assert written(cluster) == []


def test_grouped_aggregate_is_checked_across_runs_of_a_single_row(cluster: sl.Cluster) -> None:
    job = pipeline(cluster, "SELECT ts, count(*) AS n FROM events GROUP BY ts", window=None)
    send(cluster, [1])
    job.run(until="latest")
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="1 row in a single batch but 2 in 2 batches"):
        job.run(until="latest")
    assert written(cluster, column="n") == [1]


def test_run_and_start_can_disable_the_check(cluster: sl.Cluster) -> None:
    model = SamplingModel()
    job = pipeline(cluster, model, window=None)

    send(cluster, range(4))
    job.run(until="latest", check=False)
    assert model.calls == 1

    send(cluster, range(4, 8))
    with job.start(check=False) as live:
        until("the rows are written", lambda: live.status().written == 4)
    assert model.calls == 2

    send(cluster, range(8, 12))
    with pytest.raises(sl.PipelineError, match="different values of 'ts'"):
        job.run(until="latest")


JOB_FILE = """
import pyarrow as pa
import strandline as sl

def batch_size(events: pa.Table) -> pa.Table:
    return pa.table({{"size": [events.num_rows] * events.num_rows}})

client = sl.connect("{address}")
sizes = client.pipeline("sizes", batch_size, inputs={{"events": "events"}}, output="sizes")
total = client.view("total", "SELECT count(*) AS records FROM events")
"""


def test_run_command_can_disable_the_check(
    cluster: sl.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    file = tmp_path / "jobs.py"
    file.write_text(JOB_FILE.format(address=cluster.bootstrap_servers))
    arguments = [str(file), "--until", "latest"]

    with cluster.producer() as producer:
        producer.send_table("events", pa.table({"n": range(4)}))
        assert service.main([*arguments, "--no-check"]) == 0

        producer.send_table("events", pa.table({"n": range(4)}))
        assert service.main(arguments) == 1
        assert "--no-check to strandline run" in capsys.readouterr().err


# This overlooks that a micro-batch can contain several orders of one user.
ADD_EACH = "SELECT user, coalesce(total, 0) + amount AS total FROM orders LEFT JOIN totals USING (user)"
TOTALS = sl.state(key="user", schema={"user": pa.string(), "total": pa.int64()})


def add_each(orders: pa.Table, totals: pa.Table) -> dict[str, pa.Table]:
    known = {row["user"]: row["total"] for row in totals.to_pylist()}
    rows = [{"user": row["user"], "total": known.get(row["user"], 0) + row["amount"]} for row in orders.to_pylist()]
    return dict.fromkeys(["out", "totals"], pa.Table.from_pylist(rows))


def load_orders(cluster: sl.Cluster, topic: str = "orders") -> None:
    """Send orders that all have the same timestamp."""
    with cluster.producer() as producer:
        rows = [{"user": f"u{number % 3}", "amount": 5, "at": 1_780_000_000_000} for number in range(30)]
        producer.send_table(topic, rows, timestamp="at")


@pytest.mark.parametrize(
    ("query", "options"),
    [
        ({"out": ADD_EACH, "totals": ADD_EACH}, {}),
        (add_each, {}),
        (ADD_EACH, {"output": "totals", "key": "user"}),
        ({"out": ADD_EACH, "totals": ADD_EACH}, {"inputs": {"orders": "orders", "more": "more", "totals": TOTALS}}),
    ],
    ids=["sql", "function", "keyed output", "two inputs"],
)
def test_stateful_query_is_checked_if_all_rows_share_a_timestamp(cluster: sl.Cluster, query: Any, options: Any) -> None:
    load_orders(cluster)
    load_orders(cluster, "more")
    job = cluster.pipeline("p", query, **{"inputs": {"orders": "orders", "totals": TOTALS}} | options)

    with pytest.raises(sl.PipelineError, match="different values of 'total'"):
        job.run(until="latest")
    assert written(cluster, column="total") == written(cluster, "totals", "total") == []


def test_a_column_with_the_current_time_passes_the_check(cluster: sl.Cluster) -> None:
    ticks = itertools.count()

    def stamp(events: pa.Table) -> pa.Table:
        return events.select(["ts"]).append_column("at", pa.array([next(ticks)] * len(events), pa.timestamp("ms")))

    send(cluster, range(4))
    job = pipeline(cluster, stamp, window=None)
    assert len(job.preview()) == 4
    assert job.run(until="latest").written == 4


def test_the_current_time_does_not_hide_other_differences(cluster: sl.Cluster) -> None:
    send(cluster, range(4))
    query = "SELECT ts, now() AS at, count(*) OVER () AS n FROM events"
    with pytest.raises(sl.PipelineError, match="different values of 'n'") as raised:
        pipeline(cluster, query, window=None).run(until="latest")
    assert "nondeterminism" not in str(raised.value)


def test_the_error_for_a_nondeterministic_query_names_that_cause(cluster: sl.Cluster) -> None:
    send(cluster, range(4))
    with pytest.raises(sl.PipelineError, match="nondeterminism, such as the current time, random numbers"):
        pipeline(cluster, SamplingModel(), window=None).run(until="latest")
