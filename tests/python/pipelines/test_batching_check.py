"""The batching check tolerates rounding, does not repeat itself, and can be disabled."""

import itertools
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import pipeline, send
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


def test_later_runs_call_a_sampling_model_once(cluster: sl.Cluster) -> None:
    model = SamplingModel()
    send(cluster, range(4))
    with pytest.warns(UserWarning, match="pass check=False"):
        pipeline(cluster, model, window=None).run(until="latest")
    model.calls = 0

    send(cluster, range(4, 100))
    pipeline(cluster, model, window=None).run(until="latest")

    assert model.calls == 1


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
    with pytest.warns(UserWarning, match="different values of 'ts'"):
        job.run(until="latest")
