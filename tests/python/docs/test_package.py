"""Tests of the installed package: docstrings, types and the command."""

import inspect
import pkgutil
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TypeAliasType

import strandline


def modules() -> list[ModuleType]:
    """Return every module of the package, including the extension module, except those that import Ray or Spark."""
    names = [info.name for info in pkgutil.walk_packages(strandline.__path__, "strandline.")]
    return [strandline, *(import_module(name) for name in names if not name.endswith(("ray_source", "spark_source")))]


def public(owner: object, prefix: str) -> Iterator[tuple[str, object]]:
    """Yield every public function, class, method and property defined in `owner`, excluding imports."""
    for name, value in vars(owner).items():
        home = str(getattr(value, "__module__", None))
        if name.startswith("_") or (isinstance(owner, ModuleType) and not home.startswith("strandline")):
            continue
        inner = value.__func__ if isinstance(value, (staticmethod, classmethod)) else value
        if inspect.isclass(inner):
            yield f"{prefix}.{name}", inner
            yield from public(inner, f"{prefix}.{name}")
        elif callable(inner) or inspect.isdatadescriptor(inner):
            yield f"{prefix}.{name}", inner


def undocumented(module: ModuleType) -> list[str]:
    missing = [] if inspect.getdoc(module) or "_strandline" in module.__name__ else [module.__name__]
    return missing + [path for path, value in public(module, module.__name__) if not inspect.getdoc(value)]


def test_every_public_item_has_a_docstring() -> None:
    missing = [path for module in modules() for path in undocumented(module)]
    assert not missing, "without a docstring:\n" + "\n".join(missing)


def test_a_missing_docstring_is_found() -> None:
    module = ModuleType("strandline.made_up")

    class Made:
        def method(self) -> None: ...

        @property
        def value(self) -> None: ...

    Made.__module__ = "strandline.made_up"
    module.Made = Made  # type: ignore[attr-defined]
    assert undocumented(module) == [
        "strandline.made_up",
        "strandline.made_up.Made",
        "strandline.made_up.Made.method",
        "strandline.made_up.Made.value",
    ]


def test_every_python_name_called_from_rust_exists() -> None:
    names = strandline._strandline._called_names()
    assert ("strandline.scan", "Scan") in names
    assert [(module, name) for module, name in names if not hasattr(import_module(module), name)] == []
    # The bindings must not import Strandline modules directly, because such names would bypass the check above.
    sources = (Path(__file__).parents[3] / "src" / "bindings").rglob("*.rs")
    assert [file.name for file in sources if re.search(r'import\((py, )?"strandline', file.read_text())] == []


def test_the_stubs_match_the_extension_module(tmp_path: Path) -> None:
    # The allowlist covers: libraries imported only for type checking; `Literal` aliases, which stubtest treats as
    # unions; the modules that import Ray or Spark; cached functions; classes defined inside functions; `NoneType`; a
    # union in a tuple; and a named tuple subclass.
    allowed = tmp_path / "allowed"
    names = r"[\w.]+\.(dask|duckdb|pandas|polars|pyarrow|pc|pl|sqlalchemy)|\w+\.\w+\.pa|_sql\.view_tables\._types"
    names += r"|scan\._(ray|spark)_source.*"
    names += r"|scan\._conversions\.(DTypeLike|NDArray)"
    names += r"|typing\.(Format|FrameKind|ValueFormat|KeyReading|ValueReading)"
    names += r"|scan\._dask_frame\._is_unparsable|pipeline\._sql\.(parsed|references_to)"
    names += r"|explore\._clients\.\w+@\d+|_sending\.objects\._(NONE|GROUPS)|_jobs\.status\.(Job|Pipeline)Status"
    names += r"|_jobs\.monitoring\.Handler@\d+|export\._target\.Startup|view\._functions\._catalog"
    # stubtest does not understand type parameters or `type` statements in source files.
    aliases = {name for module in modules() for name, value in vars(module).items() if isinstance(value, TypeAliasType)}
    private_aliases = "|".join(sorted(aliases))
    names += rf"|.+\.__type_params__|(?!_strandline\.)[\w.]+\.({private_aliases})"
    allowed.write_text(rf"strandline\.({names})")
    # Skip these libraries: the stub's signatures do not depend on their types, and analyzing them takes a minute.
    libraries = "_pytest,cloudpickle,dask,duckdb,numpy,pandas,polars,pyarrow,pyspark,pytest,ray,sqlalchemy"
    config = tmp_path / "mypy.ini"
    config.write_text(
        f"[mypy]\npython_version = 3.14\n[mypy-{libraries.replace(',', '.*,')}.*]\n"
        "ignore_missing_imports = True\nfollow_imports = skip\nfollow_imports_for_stubs = True\n"
    )
    checked = subprocess.run(
        [sys.executable, "-m", "mypy.stubtest", "strandline", "--mypy-config-file", config, "--allowlist", allowed],
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_the_version_has_three_numbers() -> None:
    assert re.fullmatch(r"\d+\.\d+\.\d+", strandline.__version__)


def test_cli_does_not_import_the_whole_package() -> None:
    """Importing the whole package takes longer than starting a broker."""
    code = (
        "import sys, strandline_command; sys.argv = ['strandline', '--version']; code = strandline_command.main(); "
        "sys.exit(code or 'strandline' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, f"strandline {strandline.__version__}\n"), done.stderr


def test_no_submodule_shadows_a_package_attribute() -> None:
    """Check for name clashes, because importing a submodule overwrites the package attribute of the same name."""
    for init in Path(strandline.__file__).parent.rglob("__init__.py"):
        defined = re.findall(r"^(?:def |class )?(\w+)(?:[(:]| =)", init.read_text(), re.MULTILINE)
        submodules = {file.stem for file in init.parent.glob("*.py")}
        assert submodules.isdisjoint(defined), init
