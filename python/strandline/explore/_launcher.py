"""The test's side of the fork server: sends the program, starts instances and reads their events."""

from __future__ import annotations

import functools
import inspect
import io
import json
import marshal
import os
import pickle
import pkgutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from multiprocessing import Pipe
from types import CodeType
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline.explore._report import ExplorationError
from strandline.explore._server import INSIDE

if TYPE_CHECKING:
    from pathlib import Path

    from strandline.explore._tracer import LaunchRequest

type Program = Callable[..., object] | Sequence[str | os.PathLike[str]]

# How long the server may take to import the program, in seconds.
_IMPORT_TIMEOUT = 120.0
_SERVE = "from strandline.explore._server import serve; serve()"


def _tail(path: Path, lines: int) -> str:
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])


class _SerializedProgram(NamedTuple):
    pickled: bytes
    # The name and path of each module that the program needs.
    modules: list[tuple[str, str]]
    source_files: list[str]


def _serialize_program(program: Program) -> _SerializedProgram:
    """Return the pickled program, the names and paths of the modules it needs, and its source files."""
    if not callable(program):
        if isinstance(program, str | bytes) or not isinstance(program, Sequence) or not program:
            raise TypeError(
                f'the program is {program!r}: it must be a function, or a command as a list, like ["python", "bill.py"]'
            )
        command = [os.fspath(argument) for argument in program]
        return _SerializedProgram(pickle.dumps(command), [], [])

    function: Any = program
    while isinstance(function, functools.partial):
        function = function.func
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"the program {function.__qualname__} is a generator: it must be a function or a coroutine")

    code = getattr(inspect.unwrap(function), "__code__", None)
    files = [code.co_filename] if code else []
    name = getattr(function, "__module__", "")
    file = getattr(sys.modules.get(name), "__file__", None)
    modules = [(name, os.path.abspath(file))] if file and file.endswith(".py") else []

    # Prefer pickling by reference. That is impossible for a lambda or a local function, and for a `__main__` without a
    # source file, as in a notebook.
    if modules or name != "__main__":
        with suppress(pickle.PicklingError, AttributeError):
            return _SerializedProgram(pickle.dumps(program), modules, files)
    return _SerializedProgram(_pickle_by_value(program), [] if name == "__main__" else modules, files)


def _pickle_by_value(program: Program) -> bytes:
    """Pickle a function by value, for when another process cannot import it."""
    try:
        import cloudpickle
    except ImportError:
        raise TypeError(
            f"the program {program!r} runs in another process, which cannot import it: "
            "define it at the top level of a module, or pip install cloudpickle"
        ) from None

    class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def reducer_override(self, value: object) -> object:
            # The `__module__` of confluent-kafka's classes names a module that does not exist.
            if isinstance(value, type) and value.__module__ == "cimpl":
                return pkgutil.resolve_name, (f"confluent_kafka.cimpl:{value.__name__}",)
            # cloudpickle would drop the file name, which is needed to identify crash points.
            if isinstance(value, CodeType):
                return marshal.loads, (marshal.dumps(value),)
            return super().reducer_override(value)

    pickled = io.BytesIO()
    _Pickler(pickled).dump(program)
    return pickled.getvalue()


class Launcher:
    """A fork server for one program."""

    def __init__(self, program: Program, directory: Path, traced: Sequence[str | os.PathLike[str]] = ()) -> None:
        """Start the server, which keeps its files in `directory`."""
        if sys.platform == "win32":
            raise ExplorationError("explore and replay do not work on Windows, which has no fork: run them in WSL")
        # The fork server has this variable set. An exploration started by its import of the program would recurse.
        if INSIDE in os.environ:
            raise ExplorationError(
                'importing the program starts an exploration: call it in a test, or under `if __name__ == "__main__":`'
            )

        pickled, modules, files = _serialize_program(program)
        self.is_command = not callable(program)

        directory.mkdir()
        self._output_path = directory / "output"
        self._is_ready = False
        # The server receives its end of the bidirectional pipe as stdin.
        self._pipe, other_end = Pipe()
        with other_end, self._output_path.open("wb") as output:
            self._server = subprocess.Popen(
                [sys.executable, "-u", "-c", _SERVE],
                stdin=other_end.fileno(),
                stdout=output,
                stderr=output,
                env={**os.environ, INSIDE: "1"},
                start_new_session=True,
            )

        files += [os.fspath(path) for path in traced]
        # `serve` unpacks this tuple as its first message.
        self.send((os.getpid(), [os.path.abspath(path) for path in sys.path], modules, pickled, files))

    def wait_ready(self) -> None:
        """Wait until the server has imported the program."""
        if not self._pipe.poll(_IMPORT_TIMEOUT):
            raise ExplorationError(f"importing the program timed out after {_IMPORT_TIMEOUT:g} s")
        try:
            self._is_ready = self._pipe.recv()
        except EOFError, ConnectionError:
            self._server.wait(_IMPORT_TIMEOUT)
        self.check()

    def check(self) -> None:
        """Raise an error if the server has exited."""
        if (code := self._server.poll()) is not None:
            raise ExplorationError(
                f"the process that imports the program ended with {code}:\n{_tail(self._output_path, 30)}"
            )

    def send(self, message: object) -> None:
        """Send a message to the server. If the server has exited, `check` reports the failure."""
        with suppress(ConnectionError):
            self._pipe.send(message)

    def close(self) -> None:
        """Stop the server and all instances."""
        self._pipe.close()
        try:
            self._server.wait(10 if self._is_ready else 0)
        except subprocess.TimeoutExpired:
            self._server.kill()
            self._server.wait()


class Instance:
    """A single process that runs the program, from launch to exit."""

    def __init__(self, launcher: Launcher, launch: LaunchRequest, started_after_request: int) -> None:
        """Start the process. `started_after_request` is the last request made before it started."""
        self._launcher = launcher
        self.launch = launch
        self.started_after_request = started_after_request
        for name in ("events", "output", "stack", "work"):
            launch.file(name).touch()

        self._events_offset = 0
        self.is_stopped = False
        self.exit_code: int | None = None
        self.events: list[dict[str, Any]] = []
        # The latest event of each kind.
        self.latest_events: dict[str, dict[str, Any]] = {}

        launcher.send(launch)

    @property
    def gets_sigterm(self) -> bool:
        """Whether `stop` sends a signal, because the program has not read `run.stopping`."""
        return "reads stopping" not in self.latest_events

    @property
    def has_record(self) -> bool:
        """Whether the instance is processing a record. This is unknown, and so false, for a command."""
        return self.launch.file("work").read_bytes() == b"1"

    def poll(self) -> list[dict[str, Any]]:
        """Read and return the instance's new events."""
        with self.launch.file("events").open("rb") as file:
            file.seek(self._events_offset)
            *lines, unfinished = file.read().split(b"\n")
            self._events_offset = file.tell() - len(unfinished)

        events = [json.loads(line) for line in lines]
        for event in events:
            self.latest_events[event["event"]] = event
            if event["event"] == "error":
                raise ExplorationError(f"internal error in the explorer, not caused by the program:\n{event['text']}")
            if event["event"] == "exit":
                self.exit_code = event["code"]
        self.events += events
        return events

    def signal(self, number: int, *, group: bool = True) -> None:
        """Send a signal to the instance's process group, or only to its main process."""
        self._launcher.send((self.launch.file("events"), number, group))

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self.is_stopped = True
        self.launch.file("stop").touch()
        if self.gets_sigterm:
            self.signal(signal.SIGTERM)

    def stack(self) -> str:
        """Return the thread stacks that the instance dumps when it receives the `STACK` signal."""
        lines = self.launch.file("stack").read_text(errors="replace").splitlines()
        explorer_paths = (os.path.dirname(__file__), '"<string>"')
        return "\n".join(line for line in lines if line and not any(part in line for part in explorer_paths))

    def output(self, lines: int = 20) -> str:
        """Return the last lines of the instance's output."""
        return _tail(self.launch.file("output"), lines)

    def ending(self) -> str:
        """Describe how the instance exited, for the run's event list."""
        return f"fails ({self.output(1)[:200]})" if self.exit_code else "ends"
