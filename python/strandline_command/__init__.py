"""The ``strandline`` command of the wheel.

It loads the extension module without the package around it, which takes longer to import than a broker takes to start.
For the same reason it imports no module that Python has not loaded anyway.
"""

# The module `signal` is this one with enums around it.
import _signal  # type: ignore[import-not-found]
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec


def find(name: str, folders: "Sequence[str] | None" = None) -> "ModuleSpec | None":
    """Return where a module is, without importing it, like `importlib.util.find_spec`."""
    return next(filter(None, (finder.find_spec(name, folders) for finder in sys.meta_path)), None)


def main() -> int:
    """Run the command line in ``sys.argv`` and return its exit code."""
    arguments = sys.argv[1:]
    # These are written in Python: the demo, pipelines and queries.
    if arguments[:1] in (["demo"], ["run"], ["sql"]):
        from strandline.__main__ import main as in_python

        return in_python()
    package = find("strandline")
    found = find("strandline._strandline", package.submodule_search_locations) if package else None
    if found is None or found.loader is None:
        sys.exit("strandline: the extension module is missing: reinstall the package")
    native = found.loader.create_module(found)
    assert native is not None
    found.loader.exec_module(native)
    # Python's own handler only sets a flag that is read once Rust has returned, so Ctrl-C would do nothing. The default
    # one ends the process, and a command that wants to end with care puts its own in place.
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    return int(native.main(["strandline", *arguments]))
