"""Shared pytest hooks: test tiers, peer and skip rules, test file ordering, and duration tracking.

A test that starts a peer (third-party software) must be marked `peer`, so that `make test-all` needs only Rust and
Python. With `CI=true` on Linux, a skipped test fails, so that a missing peer or a forgotten variable cannot silently
disable a test. Skips caused by missing user permissions (`NOT_PERMITTED`) are exempt.

Durations are written to `test-durations.tsv` in the target directory, slowest first. With `--budget`, the summary
lists the tests that took longer.
"""

import gc
import os
import signal
import sys
import tempfile
import uuid
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.brokers import Missing
from support.peers import NOT_PERMITTED, guard
from support.tiers import FAST_TESTS

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")

# Hide the developer's own AWS profiles and gcloud login from the tests.
os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull, CLOUDSDK_CONFIG=os.devnull)

# Importing NumPy starts an OpenBLAS thread for each core, and these threads spin in every subprocess.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# Debug builds append every unexpected panic in a task or request to this file, even from a child process.
PANIC_LOG = Path(tempfile.gettempdir(), f"panics-{uuid.uuid4()}.log")
os.environ["STRANDLINE_PANIC_LOG"] = str(PANIC_LOG)

# The wheel build scripts run these tests, against a wheel built for another platform.
collect_ignore = ["wheels"]

# The slowest test files, in start order. Files in the same tuple share brokers, so they run on the same worker.
FIRST = (
    ("soak/test_churn.py",),
    ("peers/cluster/test_cluster_tools.py", "peers/cluster/test_three_brokers.py", "peers/cluster/test_drain.py"),
    (
        "peers/security/test_security_matrix.py",
        "peers/security/test_secure_kafka.py",
        "peers/security/test_delegation_tokens.py",
        "peers/security/test_kerberos.py",
    ),
    (
        "peers/storage/test_tiered.py",
        "peers/storage/test_store_faults.py",
        "peers/storage/test_iceberg_store.py",
        "peers/storage/test_export_store.py",
        "peers/storage/test_bucket_store.py",
    ),
    (
        "peers/clients/test_async.py",
        "peers/clients/test_invalid_records.py",
        "peers/clients/test_share_groups.py",
        "peers/clients/test_transactions.py",
        "peers/scans/test_pipelines.py",
        "peers/scans/test_scan.py",
        "peers/scans/test_splits.py",
        "peers/scans/test_stream.py",
        "peers/scans/test_tables.py",
        "peers/scans/test_views_and_exports.py",
        "peers/storage/test_segment_files.py",
        "peers/tools/test_console.py",
        "peers/tools/test_doctor.py",
        "peers/postgres/test_postgres_jobs.py",
        "peers/postgres/test_postgres_model.py",
    ),
    ("python/jobs/test_lifecycle_events.py",),
    ("peers/cluster/test_network_and_disk_faults.py",),
    ("peers/cluster/test_operating_procedures.py",),
    ("soak/test_upgrade.py",),
    ("peers/cluster/test_kubernetes.py",),
    ("peers/cluster/test_chaos.py",),
    ("peers/clients/test_kafka_streams.py",),
    (
        "peers/postgres/test_postgres_migrations.py",
        "peers/postgres/test_postgres_read_model.py",
        "peers/postgres/test_postgres_sources.py",
        "peers/postgres/test_postgres_tables.py",
        "peers/postgres/test_postgres_django.py",
    ),
    ("python/scans/test_dask_ray_spark.py",),
    ("python/views/test_view_oracle.py",),
    ("python/views/test_view_edge_cases.py",),
    ("python/views/test_view.py",),
    ("python/views/test_view_incremental.py",),
    ("python/views/test_view_reading.py",),
    ("python/storage/test_released.py",),
    ("test_targets.py",),
    ("python/testing/test_pytest_plugin.py",),
    ("python/testing/test_explore_gallery.py",),
    ("python/testing/test_explore_programs.py",),
    ("python/backup/test_backup_model.py",),
    ("python/workers/test_worker_properties.py",),
    ("python/clients/test_program_exit.py",),
    ("python/clients/test_signals_and_forks.py",),
    ("python/cluster/test_recovery.py",),
    ("python/cluster/test_balance.py",),
    ("peers/tools/test_kafka_cli_tools.py",),
    ("python/cluster/test_brokers.py",),
    ("peers/storage/test_data_dirs.py",),
    ("peers/clients/test_confluent.py",),
    ("python/docs/test_event_driven_guides.py",),
    ("python/docs/test_example_types.py",),
    ("python/docs/test_examples.py",),
    ("python/cli/test_demo.py",),
    ("python/cluster/test_crash.py",),
    ("python/docs/test_notebooks.py",),
)
RANKS = {f"tests/{file}": rank for rank, files in enumerate(FIRST) for file in files}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the time budget option."""
    parser.addoption("--budget", type=float, metavar="SECONDS", help="list the tests that take longer than SECONDS")


def pytest_configure() -> None:
    """Fail if `FIRST` lists a file that was moved, because that file would silently start late."""
    if missing := [file for file in RANKS if not (ROOT / file).exists()]:
        raise pytest.UsageError(f"FIRST in tests/conftest.py lists files that do not exist: {', '.join(missing)}")


def pytest_sessionstart() -> None:
    """Restore the SIGINT handler for the Ctrl-C tests, because shells start background jobs with SIGINT ignored."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Disable the garbage collector during collection, to avoid repeatedly scanning the imported modules."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Allow only tests marked `peer` to start a peer."""
    with guard(is_peer=item.get_closest_marker("peer") is not None):
        return (yield)


def _skip_if_missing(item: pytest.Item) -> Generator[None]:
    try:
        return (yield)
    except Missing as missing:
        if item.get_closest_marker("peer") is None:
            pytest.fail(f"a test that needs a peer must have the marker `peer`: {missing}", pytrace=False)
        pytest.skip(str(missing))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    """Skip a test if one of its fixtures needs a peer that is not installed."""
    return (yield from _skip_if_missing(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Skip a test if its body needs a peer that is not installed."""
    return (yield from _skip_if_missing(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Fail a test that replaced the SIGINT handler, or during which a broker or client panicked despite retries."""
    yield
    # Otherwise, the Ctrl-C tests would fail whenever they happen to run later in the same worker.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    if handler is not signal.default_int_handler:
        pytest.fail(f"the test did not restore the SIGINT handler, which is now {handler!r}", pytrace=False)

    if PANIC_LOG.exists():
        panics = PANIC_LOG.read_text()
        PANIC_LOG.unlink()
        pytest.fail(panics, pytrace=False)


def _fail_if_skipped_in_ci(report: Any) -> Any:
    if (
        report.skipped
        and not hasattr(report, "wasxfail")
        and os.environ.get("CI") == "true"
        and sys.platform == "linux"
    ):
        reason = report.longrepr[2]
        if NOT_PERMITTED not in reason:
            report.outcome, report.longrepr = "failed", f"no test may be skipped with CI=true. {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turn a skipped test into a failure in CI."""
    return _fail_if_skipped_in_ci((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Turn a skipped file into a failure in CI."""
    return _fail_if_skipped_in_ci((yield))


def _parameter_values(cell: pytest.Item) -> list[tuple[str, int]]:
    """Return the name and identity of each argument of a parametrized test. The values may be unhashable."""
    return [(name, id(value)) for name, value in cell.callspec.params.items()]


def _redundant_cells(cells: list[pytest.Item]) -> list[pytest.Item]:
    """Return the cells that remain after picking a small, balanced set that uses every value of every parameter."""
    remaining = list(cells)
    uses: Counter[tuple[str, int]] = Counter()

    def use_counts(cell: pytest.Item) -> list[int]:
        return sorted(uses[value] for value in _parameter_values(cell))

    while remaining:
        least_used = min(remaining, key=use_counts)
        if 0 not in use_counts(least_used):
            break
        uses.update(_parameter_values(least_used))
        remaining.remove(least_used)
    return remaining


def _sample_matrices(items: list[pytest.Item]) -> None:
    """Mark the redundant cells of each `matrix` test as `long`."""
    matrices: dict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        if item.get_closest_marker("matrix") and not item.get_closest_marker("long"):
            matrices[item.nodeid.partition("[")[0]].append(item)

    for cells in matrices.values():
        for cell in _redundant_cells(cells):
            cell.add_marker(pytest.mark.long)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Add markers before `-m` selects tests. Run the slowest files first, so that the workers finish together."""
    _sample_matrices(items)
    for item in items:
        if item.nodeid.partition("[")[0] in FAST_TESTS:
            item.add_marker(pytest.mark.fast)
        elif item.get_closest_marker("fast"):
            # `make test` collects only the listed files, and the remainder excludes the marker.
            raise pytest.UsageError(
                f"{item.nodeid} has the marker `fast`: remove it, and list the test in tests/fast.txt"
            )
        if item.get_closest_marker("alone"):
            item.add_marker(pytest.mark.long)
        if item.get_closest_marker("peer"):
            # Third-party libraries emit their own warnings. A test's own markers are applied later, so they override
            # this filter.
            item.add_marker(pytest.mark.filterwarnings("default"), append=False)
    items.sort(key=lambda item: RANKS.get(item.nodeid.partition("::")[0], len(FIRST)))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """Preserve the file order under `--dist loadfile`, and schedule files that share brokers on the same worker."""
    if config.getvalue("dist") != "loadfile":
        return None
    from xdist.scheduler import LoadFileScheduling

    class TogetherScheduling(LoadFileScheduling):
        def _split_scope(self, nodeid: str) -> str:
            file = super()._split_scope(nodeid)
            return str(RANKS.get(file, file))

    config.option.loadscopereorder = False
    return TogetherScheduling(config, log)


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the tests that exceed the budget, and record all durations."""
    durations: dict[str, float] = defaultdict(float)
    for report in (report for reports in terminalreporter.stats.values() for report in reports):
        if isinstance(report, pytest.TestReport):
            durations[report.nodeid] += report.duration
    if not durations:
        return

    budget = terminalreporter.config.getoption("budget")
    if budget is not None:
        _list_over_budget(terminalreporter, durations, budget)
    _record_durations(durations)


def _list_over_budget(terminal: pytest.TerminalReporter, durations: dict[str, float], budget: float) -> None:
    """Print the slow tests. They do not fail, because durations depend on the machine and its load."""
    over_budget = [(seconds, test) for test, seconds in durations.items() if seconds > budget]
    terminal.write_sep("=", f"tests over the budget of {budget:g} s: {len(over_budget)}")
    for seconds, test in sorted(over_budget, reverse=True):
        terminal.write_line(f"{seconds:6.1f} s  {test}")


def _record_durations(durations: dict[str, float]) -> None:
    """Merge this run's test durations into those recorded by earlier runs."""
    path = TARGET / "test-durations.tsv"
    rows = (line.split("\t", 1) for line in path.read_text().splitlines()) if path.exists() else ()
    previous = {test: float(seconds) for seconds, test in rows}
    slowest = sorted((previous | durations).items(), key=lambda item: -item[1])
    TARGET.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{seconds:.2f}\t{test}\n" for test, seconds in slowest))
