"""The table of client metrics in the reference matches their declarations.

To regenerate it, run `PYTHONPATH=tests python tests/python/docs/test_client_metrics_page.py`.
"""

from strandline._strandline import _client_metric_table
from strandline.prometheus import _prometheus_name
from support.manual import DOCS

PAGE = DOCS / "reference" / "clients.md"
BEGIN = "<!-- client-metrics:begin -->\n"
END = "<!-- client-metrics:end -->"


def render_page() -> str:
    table = "| Client | Name | Description | Name in Prometheus |\n|---|---|---|---|\n"
    for group, name, description in _client_metric_table():
        table += f"| {group.partition('-')[0]} | `{name}` | {description} | `{_prometheus_name(group, name)}` |\n"
    before, rest = PAGE.read_text().split(BEGIN)
    return before + BEGIN + table + END + rest.split(END)[1]


def test_client_metrics_table_is_up_to_date() -> None:
    advice = "write it: PYTHONPATH=tests python tests/python/docs/test_client_metrics_page.py"
    assert PAGE.read_text() == render_page(), advice


if __name__ == "__main__":
    PAGE.write_text(render_page())
