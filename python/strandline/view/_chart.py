"""Keeps a user's drawing of a view's result current in a notebook."""

from __future__ import annotations

import base64
import inspect
import io
import threading
import traceback
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._base.optional import imported, needs
from strandline._jobs import run as runs
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.view import ViewRun

# The charts that are being refreshed.
_CHARTS: set[Chart] = set()
# A chart spends at most a fifth of its time drawing.
_REST_FACTOR = 4
# Marks a chart that has not been drawn yet.
_NOT_DRAWN = object()


def show(run: ViewRun, draw: Callable[[Any], object]) -> None:
    """Implement `ViewRun.show`."""
    if not callable(draw):
        raise TypeError(f"draw is {type(draw).__name__}: it must be a function that takes a DataFrame")

    read = run.to_polars if _takes_polars(draw) else run.to_pandas
    if _shell() is None:
        drawing = draw(read())
        print(drawing)
        _close(_figure_of(drawing))
    else:
        Chart(run, read, draw).start()


class Chart:
    """A notebook output that a thread redraws whenever the result changes."""

    def __init__(self, run: ViewRun, read: Callable[[], object], draw: Callable[[Any], object]) -> None:
        """Create a chart without displaying it."""
        self._run = run
        self._draw = draw
        self._read = read
        self._draw_name = getattr(draw, "__qualname__", type(draw).__qualname__)

        self._display = needs("IPython.display", "ViewRun.show")
        self._cell = _current_cell()
        self._drawn_version: object = _NOT_DRAWN
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._refresh, name="strandline-chart", daemon=True)
        self._handle: Any = None

    def start(self) -> None:
        """Display the chart, and replace those that an earlier execution of the same cell left."""
        for chart in list(_CHARTS):
            if self._replaces(chart):
                chart._stopping.set()
                chart._thread.join()

        is_running = self._run.running
        content, is_raw = self._content()
        self._handle = self._display.display(content, raw=is_raw, display_id=True)
        if is_running:
            _CHARTS.add(self)
            self._thread.start()

    def _replaces(self, other: Chart) -> bool:
        cell_id, execution = self._cell
        other_cell_id, other_execution = other._cell
        if execution is not None and execution == other_execution:
            return False
        if cell_id is not None:
            return cell_id == other_cell_id
        # Some notebook frontends do not identify their cells.
        return self._run is other._run and self._draw_name == other._draw_name

    def _refresh(self) -> None:
        try:
            rest = runs.REFRESH
            while not self._stopping.wait(rest):
                started_at = monotonic()
                # Look at the run first, so that the last drawing shows its final result or its error.
                is_running = self._run.running
                if not is_running or self._result_version() != self._drawn_version:
                    content, is_raw = self._content()
                    self._handle.update(content, raw=is_raw)
                if not is_running:
                    return
                rest = max(runs.REFRESH, _REST_FACTOR * (monotonic() - started_at))
        except ClosedError:
            # The last drawing stays.
            return
        finally:
            _CHARTS.discard(self)

    def _result_version(self) -> object:
        """Return a value that changes with the result, or `None` if there is no result yet."""
        checkpoint = self._run._runner.checkpoint
        return None if checkpoint is None else (checkpoint["id"], dict(checkpoint["ends"]))

    def _content(self) -> tuple[object, bool]:
        """Return what to display, and whether that is a dict by MIME type. An error is displayed as text."""
        self._drawn_version = version = self._result_version()
        if version is None and self._run.running:
            return {"text/plain": "Waiting for the view's first result"}, True

        try:
            drawing = self._draw(self._read())
            if (figure := _figure_of(drawing)) is not None:
                return _as_image(figure), True
            if drawing is None:
                message = "draw returned None: it must return what to display, such as a figure or a DataFrame"
                return {"text/plain": message}, True
        except ClosedError:
            raise
        except Exception:
            # Try again, because the error may be transient.
            self._drawn_version = _NOT_DRAWN
            return {"text/plain": traceback.format_exc()}, True
        return drawing, False


def _takes_polars(draw: Callable[[Any], object]) -> bool:
    try:
        annotation = next(iter(inspect.signature(draw).parameters.values())).annotation
    except ValueError, StopIteration:
        annotation = None
    # The annotation is a string under `from __future__ import annotations`.
    name = annotation if isinstance(annotation, str) else getattr(annotation, "__module__", "")
    return name.partition(".")[0] in ("pl", "polars") or find_spec("pandas") is None


def _shell() -> Any:
    """Return the IPython shell that runs this program, if any."""
    ipython = imported("IPython")
    return None if ipython is None else ipython.get_ipython()


def _current_cell() -> tuple[object, object]:
    """Return the ID of the cell that is executing and the number of this execution. Each is `None` if unknown."""
    shell = _shell()
    request = getattr(shell, "parent_header", None) or {}
    return request.get("metadata", {}).get("cellId"), getattr(shell, "execution_count", None)


def _figure_of(drawing: object) -> Any:
    """Return the matplotlib figure that a drawing is or belongs to, if any."""
    # pandas returns an array of axes for subplots, and `Axes.plot` returns a list of lines.
    parts = drawing if isinstance(drawing, list | tuple) else getattr(drawing, "flat", [drawing])
    figure = getattr(next(iter(parts), None), "figure", None)
    figures = imported("matplotlib.figure")
    return figure if figures is not None and isinstance(figure, figures.Figure) else None


def _close(figure: Any) -> None:
    """Close a figure. Otherwise pyplot would keep every figure, and show them after the next cell."""
    if figure is not None and (pyplot := imported("matplotlib.pyplot")) is not None:
        pyplot.close(figure)


def _as_image(figure: Any) -> dict[str, str]:
    """Render a figure, and close it."""
    image = io.BytesIO()
    try:
        figure.savefig(image, format="png", bbox_inches="tight")
    finally:
        _close(figure)
    return {"image/png": base64.b64encode(image.getvalue()).decode(), "text/plain": repr(figure)}
