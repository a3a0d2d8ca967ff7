"""`ViewRun.show`, with a stand-in for IPython."""

import base64
import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import polars as pl
import pytest
from matplotlib.figure import Figure

import strandline as sl
from strandline._jobs import run as runs
from support.waiting import until


class Notebook:
    """Records the current content of each output."""

    def __init__(self) -> None:
        self.outputs: list[Any] = []
        self.execution_count = 0
        self.parent_header: dict[str, Any] = {}

    def execute(self, cell_id: str | None) -> None:
        self.execution_count += 1
        self.parent_header = {"metadata": {"cellId": cell_id}}

    def display(self, content: Any, **_: Any) -> Any:
        index = len(self.outputs)
        self.outputs.append(content)
        return SimpleNamespace(update=lambda new, **_: self.outputs.__setitem__(index, new))


@pytest.fixture
def notebook(monkeypatch: pytest.MonkeyPatch) -> Notebook:
    shell = Notebook()
    monkeypatch.setattr("strandline.view._chart._shell", lambda: shell)
    monkeypatch.setattr("strandline.view._chart.needs", lambda *_: shell)
    monkeypatch.setattr(runs, "REFRESH", 0.01)
    return shell


@pytest.fixture
def own() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


@pytest.fixture
def run(own: sl.Cluster) -> Iterator[sl.ViewRun]:
    order(own, 5)
    with own.view("total", "SELECT sum(amount)::BIGINT AS total FROM orders").start() as running:
        running.catch_up(30)
        yield running
    until("the charts' threads have ended", lambda: not chart_threads())


def order(cluster: sl.Cluster, amount: int) -> None:
    with cluster.producer() as producer:
        producer.send("orders", {"amount": amount})


def chart_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "strandline-chart"]


def total(frame: Any) -> int:
    return int(frame["total"][0])


def test_chart_follows_the_result_and_shows_errors(own: sl.Cluster, run: sl.ViewRun, notebook: Notebook) -> None:
    run.show(lambda frame: 60 // (total(frame) - 6))
    assert notebook.outputs == [-60]
    order(own, 1)
    until("the error appears", lambda: "ZeroDivisionError" in str(notebook.outputs[0]))
    order(own, 2)
    until("the chart recovers", lambda: notebook.outputs == [30])


def test_closing_the_cluster_keeps_the_last_drawing(own: sl.Cluster, notebook: Notebook) -> None:
    order(own, 5)
    run = own.view("total", "SELECT sum(amount)::BIGINT AS total FROM orders").start()
    run.catch_up(30)
    run.show(total)
    own.close()
    until("the thread ends", lambda: not chart_threads())
    assert notebook.outputs == [5]


def test_chart_shows_why_its_view_has_failed(own: sl.Cluster, notebook: Notebook) -> None:
    order(own, 5)
    query = "SELECT if(sum(amount) > 5, error('too much'), sum(amount)) AS total FROM orders"
    own.view("total", query).start().show(total)
    order(own, 1)
    until("the error appears", lambda: "too much" in str(notebook.outputs[0]))
    until("the thread ends", lambda: not chart_threads())


@pytest.mark.parametrize("cell_id", ["cell", None])
def test_rerunning_a_cell_replaces_its_charts(run: sl.ViewRun, notebook: Notebook, cell_id: str | None) -> None:
    notebook.execute(cell_id and "other")
    run.show(total)
    for _ in range(3):
        notebook.execute(cell_id)
        run.show(lambda frame: frame)
        run.show(lambda frame: frame.T)
    assert len(chart_threads()) == 3


def test_annotation_selects_polars_and_axes_become_an_image(run: sl.ViewRun, notebook: Notebook) -> None:
    def draw(frame: pl.DataFrame) -> Any:
        axes = Figure(figsize=(1, 1)).subplots()
        axes.plot(frame.get_column("total").to_list())
        return axes

    run.show(draw)
    run.show(lambda _: None)
    assert base64.b64decode(notebook.outputs[0]["image/png"]).startswith(b"\x89PNG")
    assert "draw returned None" in notebook.outputs[1]["text/plain"]


def test_outside_ipython_the_drawing_is_printed_once(run: sl.ViewRun, capsys: pytest.CaptureFixture[str]) -> None:
    run.show(total)
    assert capsys.readouterr().out == "5\n"
    assert not chart_threads()
    with pytest.raises(TypeError, match="draw is str"):
        run.show("total")  # type: ignore[arg-type]
