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
    "disaster recovery": "operations/disaster-recovery.md",
    "event time": "stream-processing/event-time.md",
    "fsync": "operations/durability.md",
    "idempotent": "python-client/delivery-guarantees.md",
    "latency": "development/benchmarks.md",
    "materialized view": "stream-processing/materialized-views.md",
    "micro-batch": "reference/jobs.md",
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


def test_readme_install_extra_covers_its_example() -> None:
    [extra] = re.findall(r"pip install '\.\[(\w+)\]'", (ROOT / "README.md").read_text())
    [packages] = re.findall(rf"^{extra} = (.*)", (ROOT / "pyproject.toml").read_text(), re.MULTILINE)
    assert {"pandas", "pyarrow"} <= set(re.findall(r'"(\w+)', packages))


def test_ci_runs_each_make_target_in_readme() -> None:
    def targets(commands: list[str]) -> set[str]:
        return set(" ".join(commands).split())

    in_readme = targets(re.findall(r"(?:\$ |`)make ([\w -]+)", (ROOT / "README.md").read_text()))
    in_ci = targets(re.findall(r"\bmake ([\w -]+)'", (ROOT / ".ci/run").read_text()))
    assert {"demo", "test"} <= in_readme <= in_ci


def test_readme_table_matches_the_benchmark_pages() -> None:
    summary = subprocess.check_output([sys.executable, ROOT / "tests/bench/readme.py"], text=True)
    assert f"<!-- bench-summary:begin -->\n{summary}<!-- bench-summary:end -->" in (ROOT / "README.md").read_text()


@pytest.mark.parametrize(
    ("claim", "row"),
    [
        (r"starts in (\S+) ms", r"Time from startup to first response \(ms\) \|[^|]+"),
        (r"idles in (\S+) MiB", r"Idle resident memory \(MiB\) \|[^|]+"),
        (r"crashed leader in (\S+) s", r"Killed \| Strandline "),
        (r"into Arrow (\S+) times", r"Read a topic into Arrow \|[^|]+\|[^|]+"),
        (r"hung disk: (\S+) s", r"Hung disk \| Strandline "),
        (r"against Kafka's (\S+) s", r"Hung disk \| Kafka "),
    ],
    ids=["startup", "memory", "failover", "arrow", "hung-disk", "hung-disk-kafka"],
)
def test_figure_in_readme_prose_matches_the_benchmark_pages(claim: str, row: str) -> None:
    """`make bench` updates README's table, but not its prose."""
    [claimed] = re.findall(claim, " ".join((ROOT / "README.md").read_text().split()))
    benchmarks = "".join(page.read_text() for page in DOCS.glob("development/*benchmarks.md"))
    assert re.findall(rf"\| {row}\| (\S+)", benchmarks) == [claimed]
