"""The fork server: a process that imports the program once, and forks an instance for each `LaunchRequest`.

The test process cannot fork, because it runs a multithreaded broker. Requests arrive as pickles on stdin. Each instance
leads a process group, which is killed when the instance exits or the test closes its end of the pipe. On Linux, the
server also adopts and kills processes that have left their group.
"""

from __future__ import annotations

import asyncio
import ctypes
import faulthandler
import functools
import gc
import importlib
import importlib.util
import inspect
import os
import pickle
import re
import signal
import sys
import types
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from strandline._strandline import _commit_soon
from strandline.explore import _clients as clients
from strandline.explore._tracer import LaunchRequest, Tracer, emit, give_up

# An environment variable that is set in the server and its children.
INSIDE = "STRANDLINE_EXPLORED"
# The signal that makes an instance dump its thread stacks. Windows has no SIGUSR2, but never starts instances.
STACK = 0 if sys.platform == "win32" else signal.SIGUSR2
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def _import(name: str, file: str) -> None:
    """Import a module, including a script or a test file that pytest imported by path."""
    if name != "__main__":
        with suppress(ImportError, ValueError):
            found = importlib.util.find_spec(name)
            if found and found.origin and os.path.realpath(found.origin) == os.path.realpath(file):
                importlib.import_module(name)
                return

    # A script gets another name, so that its `if __name__ == "__main__":` block does not run. It is also registered as
    # `__main__`, where unpickling looks for it.
    spec = importlib.util.spec_from_file_location("__explored__" if name == "__main__" else name, file)
    if spec is None or spec.loader is None:
        raise ImportError(f"could not import {name} from {file}")
    module = sys.modules[name] = sys.modules[spec.name] = importlib.util.module_from_spec(spec)

    # Unpickling also imports the module's parent packages.
    parent = name
    while parent := parent.rpartition(".")[0]:
        sys.modules.setdefault(parent, types.ModuleType(parent))
    spec.loader.exec_module(module)


def serve() -> None:
    """Load the program, and serve launch requests until the test's process closes the pipe."""
    # The pipe arrives as stdin. Move it to another descriptor, so that the program cannot read from it.
    pipe = Connection(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    parent_pid, sys.path[:], modules, pickled, traced_paths = pipe.recv()

    clients.install()
    for name, file in modules:
        _import(name, file)
    program = pickle.loads(pickled)

    # Otherwise each instance's garbage collector would trigger copy-on-write of all the server's pages.
    gc.freeze()
    server_pid = os.getpid()
    with pipe:
        # Tell the test's process that the program has loaded.
        pipe.send(True)
        launch = _fork_on_requests(pipe, parent_pid)

    if launch is not None:
        # The instance exits like any Python program: threads are joined and exit handlers run.
        _run_instance(program, launch, traced_paths, server_pid)


def _fork_on_requests(pipe: Connection, parent_pid: int) -> LaunchRequest | None:
    """Fork for each request. Return the request in the child, or `None` in the server when it shuts down."""
    # Instances are identified by the path of their events file.
    instance_pids: dict[Path, int] = {}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    # Processes started while importing the program are shared by all instances.
    shared_pids = _child_processes()

    with suppress(EOFError, ConnectionError):
        # The parent PID changes if the test's process dies.
        while os.getppid() == parent_pid:
            _reap(instance_pids, options=os.WNOHANG, shared=shared_pids)
            match pipe.poll(0.01) and pipe.recv():
                case LaunchRequest() as launch:
                    if not (pid := _fork()):
                        return launch
                    instance_pids[launch.file("events")] = pid
                # A request to send the signal `number` to an instance, or to its whole process group.
                case (events, number, is_for_group) if events in instance_pids:
                    _signal(instance_pids[events], number, is_for_group)

    for pid in instance_pids.values():
        _signal(pid, signal.SIGKILL, is_for_group=True)
    _reap(instance_pids, options=0, shared=set())
    _kill_orphans(spared=set())
    return None


def _fork() -> int:
    sys.stdout.flush()
    sys.stderr.flush()
    pid = os.fork()
    # Both the parent and the child call this, so the group exists no matter which runs first.
    with suppress(PermissionError, ProcessLookupError):
        os.setpgid(pid, 0)
    return pid


def _signal(pid: int, number: int, is_for_group: bool) -> None:
    # macOS raises PermissionError when signaling a group in which every process has exited.
    with suppress(ProcessLookupError, PermissionError):
        (os.killpg if is_for_group else os.kill)(pid, number)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value))


def _child_processes() -> set[int]:
    """Return the PIDs of this process's children, or an empty set on a system without `/proc`."""
    children = set()
    own_pid = os.getpid()
    entries = os.listdir("/proc") if os.path.exists("/proc/self/stat") else ()
    for name in filter(str.isdigit, entries):
        with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as stat:
            if int(stat.read().rpartition(b")")[2].split()[1]) == own_pid:
                children.add(int(name))
    return children


def _kill_orphans(spared: set[int]) -> None:
    """Kill the server's children except `spared`, and then any descendants that it adopts as a result."""
    spared = set(spared)
    while orphans := _child_processes() - spared:
        for pid in orphans:
            try:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
            except OSError:
                spared.add(pid)


def _reap(children: dict[Path, int], options: int, shared: set[int]) -> None:
    for events, pid in list(children.items()):
        ended, status = os.waitpid(pid, options)
        if ended:
            del children[events]
            _signal(pid, signal.SIGKILL, is_for_group=True)
            _kill_orphans({*children.values(), *shared})
            # The run's directory may already have been deleted.
            with suppress(FileNotFoundError), open(events, "ab") as file:
                emit(file.fileno(), "exit", code=os.waitstatus_to_exitcode(status))


def _run_instance(program: Any, launch: LaunchRequest, traced_paths: list[str], server_pid: int) -> None:
    """Run the program in a forked child: execute a command, or call a function under the tracer."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    # The instance adopts its own daemons, so the server inherits them only after the instance has exited.
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    # The server may have died before the parent-death signal was set up.
    if os.getppid() != server_pid:
        os._exit(1)

    output_fd = os.open(launch.file("output"), os.O_WRONLY | os.O_APPEND)
    os.dup2(output_fd, 1)
    os.dup2(output_fd, 2)

    placeholders = {"bootstrap_servers": launch.run.bootstrap_servers, "folder": str(launch.run.folder)}
    os.environ.update(
        KAFKA_BOOTSTRAP_SERVERS=placeholders["bootstrap_servers"], STRANDLINE_RUN_FOLDER=placeholders["folder"]
    )
    if isinstance(program, list):
        for name, value in placeholders.items():
            program = [argument.replace(f"{{{name}}}", value) for argument in program]
        # Python ignores SIGPIPE, and the command would inherit that setting.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.execvp(program[0], program)

    events_fd = os.open(launch.file("events"), os.O_WRONLY | os.O_APPEND)
    faulthandler.register(STACK, file=os.open(launch.file("stack"), os.O_WRONLY), all_threads=True)

    # Cached, so that only the program's first check of `run.stopping` emits the event.
    @functools.cache
    def stop_file() -> Path:
        emit(events_fd, "reads stopping")
        if not launch.traces:
            # The program shuts down on its own when asked, so its work does not need to be tracked.
            sys.settrace(None)
            clients.Watch.tracer = None
        return launch.file("stop")

    try:
        launch.run._is_stopping = lambda: os.path.exists(stop_file())
        arguments = [launch.run] if takes_run(program) else []
        if not launch.keeps_timers:
            _commit_soon()
        clients.Watch.tracer = Tracer(events_fd, traced_paths, launch)
        clients.Watch.tracer.start()
    except Exception:
        give_up(events_fd)

    try:
        result = program(*arguments)
        if inspect.iscoroutine(result):
            asyncio.run(result)
    finally:
        sys.settrace(None)


def takes_run(program: Any) -> bool:
    """Return whether to pass the `Run` to a function.

    An optional parameter, as in `main(argv=None)`, receives it only if named `run` or annotated as `Run`.
    """
    try:
        signature = inspect.signature(program)
        [name] = signature.bind(None).arguments
    except TypeError, ValueError:
        return False

    first = signature.parameters[name]
    if first.kind is first.VAR_POSITIONAL:
        # A decorator's wrapper forwards the argument, but a Click command would try to parse it.
        return inspect.isfunction(program)
    return first.default is first.empty or name == "run" or re.search(r"\bRun\b", str(first.annotation)) is not None
