"""Check the manual for dead links, pages missing from the navigation, and hard-to-read examples."""

import ast
import re
import subprocess
import sys

import pytest

from support import ROOT
from support.manual import DOCS, FENCE, PAGES, blocks, name_of

# Common search terms, and the page that each should lead to.
SEARCH_TERMS = {
    "atomic": "python-client/transactions.md",
    "backpressure": "python-client/producing-records.md",
    "change data capture (cdc)": "stream-processing/postgresql-cdc.md",
    "checkpoint": "development/architecture.md",
    "delayed message": "event-driven/delayed-messages.md",
    "disaster recovery": "operations/disaster-recovery.md",
    "event sourcing": "event-driven/event-sourcing.md",
    "event time": "stream-processing/event-time.md",
    "fsync": "operations/durability.md",
    "idempotent": "python-client/delivery-guarantees.md",
    "latency": "development/benchmarks.md",
    "materialized view": "stream-processing/materialized-views.md",
    "micro-batch": "reference/jobs.md",
    "outbox": "event-driven/services.md",
    "schema evolution": "python-client/schema-registry.md",
    "stream processing": "stream-processing/pipelines.md",
    "throughput": "development/benchmarks.md",
    "upsert": "stream-processing/postgresql-sinks.md",
    "watermark": "stream-processing/event-time.md",
    "zero-copy": "python-client/zero-copy-reads.md",
}


@pytest.mark.parametrize(("term", "page"), SEARCH_TERMS.items())
def test_search_term_appears_in_a_heading(term: str, page: str) -> None:
    """The site's search ranks matches in headings above matches in body text."""
    prose = FENCE.sub("", (DOCS / page).read_text())
    headings = re.findall(r"^#+ (.*)", prose, re.MULTILINE)
    assert term in "\n".join(headings).lower()


def test_each_link_leads_to_a_file() -> None:
    """Check relative links, including README links and links out of the site, which `make docs` does not check."""
    for page in PAGES:
        for target in re.findall(r"\]\((?!https?:)([^)#]+)", FENCE.sub("", page.read_text())):
            assert (page.parent / target).exists(), f"{name_of(page)}: {target}"


def test_each_page_is_in_the_navigation_and_in_an_index() -> None:
    pages = set(PAGES[1:])
    assert {DOCS / page for page in re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text())} == pages
    indexes = DOCS.rglob("index.md")
    linked = {index.parent / page for index in indexes for page in re.findall(r"[\w/-]+\.md", index.read_text())}
    assert linked | {DOCS / "index.md"} == pages


def test_examples_have_no_long_lines_or_tuple_assignments() -> None:
    """Check what `make fix` cannot reformat: long strings, long comments and tuple assignments."""
    for page in PAGES:
        for block in blocks(page):
            if block.language != "python":
                continue
            for line in block.text.splitlines():
                assert len(line) <= 88, f"{name_of(page)}: {line}"
            for node in ast.walk(ast.parse(block.text)):
                if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Tuple):
                    assert not isinstance(node.value, ast.Tuple), f"{name_of(page)}: {ast.unparse(node)}"


def test_readme_install_extras_cover_its_example_and_sql() -> None:
    [extras] = re.findall(r"pip install '\.\[([\w,]+)\]'", (ROOT / "README.md").read_text())
    packages = set()
    for extra in extras.split(","):
        [requirements] = re.findall(rf"^{extra} = (.*)", (ROOT / "pyproject.toml").read_text(), re.MULTILINE)
        packages.update(re.findall(r'"(\w+)', requirements))
    assert {"duckdb", "pandas", "pyarrow"} <= packages


def test_ci_runs_each_make_target_in_readme() -> None:
    def targets(commands: list[str]) -> set[str]:
        return set(" ".join(commands).split())

    in_readme = targets(re.findall(r"(?:\$ |`)make ([\w -]+)", (ROOT / "README.md").read_text()))
    in_ci = targets(re.findall(r"\bmake ([\w -]+)'", (ROOT / ".ci/run").read_text()))
    assert {"demo", "test"} <= in_readme <= in_ci


def test_readme_table_matches_the_benchmark_pages() -> None:
    summary = subprocess.check_output([sys.executable, ROOT / "tests/bench/readme.py"], text=True)
    assert f"<!-- bench-summary:begin -->\n{summary}<!-- bench-summary:end -->" in (ROOT / "README.md").read_text()


def readme_prose() -> str:
    return " ".join((ROOT / "README.md").read_text().split())


def benchmark_pages() -> str:
    return "".join(page.read_text() for page in DOCS.glob("development/*benchmarks.md"))


@pytest.mark.parametrize(
    ("claim", "row"),
    [
        (r"starts in (\S+) ms", r"Time from startup to first response \(ms\) \|[^|]+"),
        (r"idles in (\S+) MiB", r"Idle resident memory \(MiB\) \|[^|]+"),
        (r"silent leader in (\S+) s", r"Unplugged \| Strandline "),
        (r"reads a topic \[\S+ to (\S+) times", r"Read 100 B records into Arrow \|[^|]+\|[^|]+"),
        (r"in (\S+) times Parquet's", r"`to_polars\(\)`, cached (?:\|[^|]+){4}"),
    ],
    ids=["startup", "memory", "unplugged", "arrow", "cache"],
)
def test_figure_in_readme_prose_matches_the_benchmark_pages(claim: str, row: str) -> None:
    """`make bench` updates README's table, but not the rounded figures in its prose."""
    [claimed] = re.findall(claim, readme_prose())
    [measured] = re.findall(rf"\| {row}\| (\S+)", benchmark_pages())
    assert float(claimed) == pytest.approx(float(measured), rel=0.03)


def test_readme_states_the_capacity_of_one_broker_and_of_three_replicas() -> None:
    [claimed] = re.findall(r"([\d.]+) million records/s on one broker, and ([\d.]+) million with", readme_prose())
    measured = re.findall(r"^\| Batches of 1 MB \|[^|]+\|[^|]+\| (\S+)", benchmark_pages(), re.MULTILINE)
    measured += re.findall(r"^\| Batches of 16 KB \|[^|]+\|[^|]+\| (\S+)", benchmark_pages(), re.MULTILINE)[1:]

    millions = [float(rate.replace(",", "")) / 1e6 for rate in measured]
    assert list(map(float, claimed)) == pytest.approx(millions, rel=0.03)


def test_readme_states_the_slowest_read_into_a_table() -> None:
    def elapsed(read: str) -> float:
        [seconds] = re.findall(rf"^\| {re.escape(read)} \|[^|]+\|[^|]+\|[^|]+\| (\S+)", benchmark_pages(), re.MULTILINE)
        return float(seconds)

    [claimed] = re.findall(r"reads a topic \[(\S+) to", readme_prose())
    slowest = max(elapsed("`to_polars()`"), elapsed("`to_pyarrow()`"))
    assert float(claimed) == pytest.approx(elapsed("confluent-kafka") / slowest, rel=0.03)


def test_readme_states_how_much_slower_a_lone_producer_is() -> None:
    [claimed] = re.findall(r"reaches (\S+) times Kafka's rate, or (\S+) times on a cloud volume", readme_prose())
    local, _replicated, volume = re.findall(r"^\| 1 producer \|.* ([\d.]+); ", benchmark_pages(), re.MULTILINE)
    assert claimed == (f"{float(local):.2f}", f"{float(volume):.2f}")


def test_readme_and_the_installation_guide_state_the_same_build_time() -> None:
    [minutes] = re.findall(r"about (\d+) CPU minutes", readme_prose())
    assert re.search(rf"about {minutes}\s+CPU\s+minutes", (DOCS / "getting-started/installation.md").read_text())


def test_readme_links_to_existing_headings() -> None:
    for page, anchor in re.findall(r"\]\((docs/[^)#]+)#([^)]+)\)", readme_prose()):
        headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text(), re.MULTILINE)
        assert anchor in [heading.lower().replace(" ", "-") for heading in headings], page
