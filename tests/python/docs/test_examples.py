"""Run the manual's examples in an empty directory, and compare their output with the page.

| block | handling |
|---|---|
| `python` | the blocks of a page run as one program; if they define tests, they run under pytest |
| `output` | expected output of the preceding block, or pytest's `PASSED` line for a test |
| `console` | in guides, each command runs after the program and must print the lines below it; `...` matches any text |
| with a `title` | written to a file with that name |
| `sh`, `text` and others | not run, because they need Docker, other hosts or other tools |

Examples run as written, apart from their ports. Python blocks that mention a `.example` host are skipped.
"""

import doctest
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import prometheus_client
import pytest

from strandline.opentelemetry import StrandlineInstrumentor
from support import ROOT
from support.brokers import free_port, read_line, strandline_binary, tail
from support.manual import FENCE, PAGES, blocks, guides, name_of
from support.postgres import for_examples

# These pages are covered by `test_explore.py`, `test_secure_cluster.py` and `test_operating_procedures.py`.
PROGRAMS_ELSEWHERE = {"testing/crash-testing"}
COMMANDS_ELSEWHERE = {"deployment/replicated-clusters", "operations/cluster-maintenance"}
# `test_operating_procedures.py` also runs the commands from this heading to the end of its page.
SECTION_ELSEWHERE = "## Back up a secured cluster"
# Commands that need no added `-b` option, because they do not connect or already have a cluster address.
WITHOUT_BOOTSTRAP = r"strandline (init|restore|verify|run|doctor|console|serve) |--command-config|--data-dir| -b "


class Ports:
    """Replaces the port numbers in a page with free ports."""

    def __init__(self) -> None:
        # Find two consecutive ports, because `strandline init` uses the broker's port plus one for the controller.
        first = free_port()
        while (second := free_port()) != first + 1:
            first = second
        others = {port: free_port() for port in (8080, 8081, 8181, 9192, 9308, 9644)}
        self.free = {str(port): str(free) for port, free in {9092: first, 9093: second, **others}.items()}

    def replace(self, text: str) -> str:
        return re.sub(r"(?<=[: ])\d{4}\b", lambda port: self.free.get(port[0], port[0]), text)


def program(page: Path) -> str:
    """Return a page's runnable Python blocks, joined into one program."""
    python = [block.text for block in blocks(page) if block.language == "python" and not block.title]
    return "\n\n".join(text for text in python if not re.search(r"\.example[.:]", text))


def commands(page: Path) -> list[tuple[str, str]]:
    """Return (command, expected output) pairs from a guide or the tutorial."""
    if page not in guides() or name_of(page) in COMMANDS_ELSEWHERE:
        return []
    text = page.read_text().partition(SECTION_ELSEWHERE)[0]
    session = "".join(body for language, _, body in FENCE.findall(text) if language == "console")
    return parse_session(session)


def parse_session(session: str) -> list[tuple[str, str]]:
    """Return the (command, expected output) pairs in the text of `console` blocks."""
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", session.replace("\\\n", ""), re.MULTILINE)


class Terminals:
    """Runs shell commands. A server keeps running until another server of the same kind is started."""

    def __init__(self, directory: Path, ports: Ports) -> None:
        self.directory = directory
        self.ports = ports
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        path = f"{strandline_binary().parent}:{os.environ['PATH']}"
        # Only the Python package's CLI can run pipelines and SQL, not the standalone binary.
        self.python_command = f"{sys.executable} -m strandline "
        self.variables = {**os.environ, "PATH": path, "no_proxy": "127.0.0.1"}

    def run(self, command: str) -> str:
        """Run a command and return its stdout, or only the first line if the command starts a server."""
        if "strandline" in command and not re.search(WITHOUT_BOOTSTRAP, f"{command} "):
            command += " -b 127.0.0.1:9092"
        if "strandline serve -- " in command:
            command = command.replace(" -- ", " --listen 127.0.0.1:9092 -- ", 1)
        elif "strandline serve" in command and not re.search(r"\.properties|--from-env|--listen 127", command):
            command += " --listen 127.0.0.1:9092"
        if "strandline init" in command:
            command += " --port 9092"
        command = re.sub(r"strandline (?=run |sql )", lambda _: self.python_command, self.ports.replace(command))
        if " -- " not in command and (server := re.search(r"strandline (serve|console)", command)):
            return self.start("second" if f":{self.ports.free['9192']}" in command else server[1], command)
        if "strandline mirror run" in command and "--until" not in command:
            return self.start("mirror", f"{command} 2>&1")
        ran = subprocess.run(
            ["bash", "-o", "pipefail", "-c", command],
            cwd=self.directory,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert ran.returncode == 0, f"{command}: {ran.stdout}{ran.stderr}"
        return ran.stdout

    def start(self, kind: str, command: str) -> str:
        self.stop(kind)
        with (self.directory / "log").open("ab") as log:
            arguments = ["bash", "-c", f"exec env {command}"]
            server = subprocess.Popen(
                arguments, cwd=self.directory, env=self.variables, stdout=subprocess.PIPE, stderr=log
            )
        self.servers[kind] = server
        line = read_line(server, 120).decode()
        assert line, tail(self.directory / "log")
        return line

    def stop(self, kind: str) -> None:
        if server := self.servers.pop(kind, None):
            with server:
                server.terminate()


@pytest.fixture
def terminals(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Terminals]:
    monkeypatch.chdir(tmp_path)
    terminals = Terminals(tmp_path, Ports())
    yield terminals
    for kind in reversed([*terminals.servers]):
        terminals.stop(kind)


@pytest.fixture
def _restore_process_state(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Undo the process-wide setup of examples, which run in the same process as later tests."""
    monkeypatch.setattr(prometheus_client, "REGISTRY", prometheus_client.CollectorRegistry(auto_describe=True))
    yield
    StrandlineInstrumentor().uninstrument()


def run_tests(code: str) -> tuple[str, list[str]]:
    """Run `code` under pytest in the current directory, and return its output and the `PASSED` lines."""
    Path("test_shop.py").write_text(code)
    command = [sys.executable, "-m", "pytest", "-q", "-s", "-rp", "-p", "no:cacheprovider", "test_shop.py"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return re.split(r"(?m)^\.+\n", ran.stdout)[0], re.findall(r"(?m)^PASSED .*\n", ran.stdout)


def peers(page: Path) -> set[str]:
    """Return the external programs that a page's commands need beyond what `make test-all` requires."""
    return {command.split()[0] for command, _ in commands(page)} & {"curl", "openssl"}


def cases() -> Iterator[object]:
    """Return the pages with examples."""
    for page in PAGES:
        if name_of(page) not in PROGRAMS_ELSEWHERE and (program(page) or commands(page)):
            is_peer = peers(page) or "import psycopg" in program(page)
            yield pytest.param(page, id=name_of(page), marks=[pytest.mark.peer] if is_peer else [])


@pytest.mark.usefixtures("_restore_process_state")
@pytest.mark.parametrize("page", list(cases()))
def test_page_examples_print_documented_output(
    page: Path, terminals: Terminals, capsys: pytest.CaptureFixture[str], needs: Callable[[str], None]
) -> None:
    for peer in peers(page):
        needs(peer)
    with_ports = terminals.ports.replace
    for block in blocks(page):
        if block.title:
            Path(block.title).write_text(with_ports(block.text))

    code = with_ports(program(page))
    shown = [with_ports(block.text) for block in blocks(page) if block.language == "output"]
    if "\ndef test_" in code:
        printed, passed = run_tests(code)
        assert {text for text in shown if text.startswith("PASSED")} <= set(passed)
    else:
        # Run in this process, so that libraries are imported only once for all pages.
        variables = {"__name__": "__main__"}
        with for_examples(code):
            exec(compile(code, page.name, "exec"), variables)
        variables.clear()
        printed = capsys.readouterr().out
    assert printed == "".join(text for text in shown if not text.startswith("PASSED"))

    for command, output in commands(page):
        printed = terminals.run(command)
        matches = doctest.OutputChecker().check_output(with_ports(output), printed, doctest.ELLIPSIS)
        assert matches, f"{command} prints:\n{printed}"


@pytest.mark.peer
def test_readme_server_example_works_with_kcat(terminals: Terminals, needs: Callable[[str], None]) -> None:
    needs("kcat")
    [session] = [block.text for block in blocks(ROOT / "README.md") if "$ strandline serve" in block.text]
    (serve, _), *client_commands = parse_session(session)
    assert terminals.run(serve) == terminals.ports.replace("strandline is ready at 127.0.0.1:9092\n")
    assert client_commands
    for command, output in client_commands:
        assert terminals.run(command) == output, command
