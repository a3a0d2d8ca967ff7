"""The ``strandline`` console script that the wheel installs.

It loads the extension module directly, because importing the full package takes longer than starting a broker. For the
same reason, it imports only modules that Python has already loaded.
"""

# `_signal` is the C module behind `signal`, without the enum wrappers.
import _signal  # type: ignore[import-not-found]
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec


def find(name: str, folders: Sequence[str] | None = None) -> ModuleSpec | None:
    """Find a module's spec without importing it, like `importlib.util.find_spec`."""
    return next(filter(None, (finder.find_spec(name, folders) for finder in sys.meta_path)), None)


def main() -> int:
    """Run the command line in ``sys.argv`` and return its exit code."""
    arguments = sys.argv[1:]
    # These commands are implemented in Python.
    if arguments[:1] in (["demo"], ["run"], ["sql"]):
        from strandline.__main__ import main as in_python

        return in_python()
    # Load the extension module directly, without importing the `strandline` package.
    package = find("strandline")
    found = find("strandline._strandline", package.submodule_search_locations) if package else None
    if found is None or found.loader is None:
        sys.exit("strandline: the extension module is missing: reinstall the package")
    native = found.loader.create_module(found)
    assert native is not None
    found.loader.exec_module(native)
    # Python's SIGINT handler only sets a flag that is checked after the Rust code returns, so Ctrl-C would do nothing.
    # The default handler terminates the process. Commands that must clean up on Ctrl-C install their own handler.
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    return int(native.main(["strandline", *arguments]))
