"""A pytest plugin for `make test-free-threaded`, whose environment lacks some libraries.

Test modules import placeholders for those libraries, so that only the tests that use one are skipped.
"""

import builtins
from collections.abc import Generator, Mapping
from typing import Any, NoReturn

import pytest

from . import ROOT

#: polars and DuckDB have no free-threaded wheels. The other libraries are for tests of jobs, formats and other engines.
ABSENT = {"dask", "deltalake", "distributed", "duckdb", "fastavro", "google", "polars", "psycopg", "pyiceberg"}
#: The tests that cannot run in this environment, and why.
UNSUITED = {
    "test_combined_workloads_do_not_leak": "its subprocess imports polars",
    "test_abandoned_reader_does_not_block_process_exit": "its subprocess needs polars or DuckDB",
    "test_ctrl_c_terminates_process_during_read": "its subprocess needs polars or DuckDB",
    "test_sql_command_supports_scan_output_formats": "its subprocess needs DuckDB",
    "test_a_dict_that_changes_during_serialization_raises": "without the GIL, a snapshot of the dict is serialized",
    "test_gc_callback_can_reenter_an_object_during_a_call": "gc.set_threshold cannot force a collection",
}

_original_import = builtins.__import__


def _skip(library: str) -> NoReturn:
    pytest.skip(f"{library} is not installed for free-threaded Python", allow_module_level=True)


class _Placeholder(type):
    """Stands for a library or any of its functions and classes, and skips the test that uses it."""

    def __getattr__(cls, name: str) -> _Placeholder:
        if name.startswith("_") or "pytest" in name:
            raise AttributeError(name)
        return cls

    def __call__(cls, *_arguments: object, **_options: object) -> NoReturn:
        _skip(cls.__name__)

    def __instancecheck__(cls, _instance: object) -> NoReturn:
        _skip(cls.__name__)


def _import(name: str, importer: Mapping[str, Any] | None = None, *arguments: Any, **options: Any) -> Any:
    library = name.partition(".")[0]
    if library in ABSENT and str((importer or {}).get("__file__")).startswith(str(ROOT / "tests")):
        # It is an exception class, so that `pytest.raises` accepts it.
        return _Placeholder(library, (Exception,), {})
    return _original_import(name, importer, *arguments, **options)


builtins.__import__ = _import  # type: ignore[assignment]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """Skip a test if it is unsuited, or if the package needs an absent library for it."""
    if item.originalname in UNSUITED:
        pytest.skip(UNSUITED[item.originalname])
    try:
        return (yield)
    except (Exception, pytest.fail.Exception) as error:
        # `pytest.warns` replaces the exception of its block.
        cause: BaseException | None = error
        while cause is not None:
            if isinstance(cause, pytest.skip.Exception):
                raise cause from None
            if isinstance(cause, ImportError) and cause.name in ABSENT:
                _skip(cause.name)
            cause = cause.__context__
        raise
