"""The table of client metrics in the reference matches their declarations.

To regenerate it, run `PYTHONPATH=tests python tests/python/docs/test_client_metrics_page.py`.
"""

from strandline._client_metrics.samples import METRICS
from support.manual import DOCS

PAGE = DOCS / "reference" / "client-metrics.md"
BEGIN = "<!-- client-metrics:begin -->\n"
END = "<!-- client-metrics:end -->"


def render_page() -> str:
    table = "| Client | Name | Description | Name in Prometheus |\n|---|---|---|---|\n"
    for metric in METRICS:
        table += f"| {metric.kind} | `{metric.name}` | {metric.description} | `{metric.prometheus_name}` |\n"
    before, rest = PAGE.read_text().split(BEGIN)
    return before + BEGIN + table + END + rest.split(END)[1]


def test_client_metrics_table_is_up_to_date() -> None:
    advice = "write it: PYTHONPATH=tests python tests/python/docs/test_client_metrics_page.py"
    assert PAGE.read_text() == render_page(), advice


if __name__ == "__main__":
    PAGE.write_text(render_page())
