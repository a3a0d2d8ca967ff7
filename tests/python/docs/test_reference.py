"""Every public name appears in the Python reference, and the errors page matches the package.

To regenerate the error tables, run `PYTHONPATH=tests python tests/python/docs/test_reference.py`.
"""

import inspect
import re

import strandline as sl
from strandline.explore import ExplorationError
from support.manual import DOCS

REFERENCE = DOCS / "reference" / "python"
ERRORS = REFERENCE / "errors.md"


def render_errors_page() -> str:
    """Render the errors page, with one table for Strandline's exceptions and one for Kafka protocol errors."""
    errors = {*(getattr(sl.errors, name) for name in sl.errors.__all__), sl.PipelineError, ExplorationError}
    own = ["## Strandline errors", "", "| Exception | Inherits from | Description |", "|---|---|---|"]
    kafka = ["## Kafka protocol errors", "", "| Exception | Code | Retriable | Description |", "|---|---:|---|---|"]
    for error in sorted(errors, key=lambda error: error.__name__):
        summary = " ".join((inspect.getdoc(error) or "").partition("\n\n")[0].split())
        if coded := re.fullmatch(r"[A-Z_]+ \((-?\d+)\): (.*)", summary):
            also = "".join(f" Inherits from `{base.__name__}`." for base in error.__bases__[1:])
            kafka.append(
                f"| `{error.__name__}` | {coded[1]} | {'yes' if error.retriable else 'no'} | {coded[2]}{also} |"
            )
        else:
            bases = ", ".join(f"`{base.__name__}`" for base in error.__bases__)
            own.append(f"| `{error.__name__}` | {bases} | {summary} |")
    introduction = ERRORS.read_text().partition("<!-- errors:begin -->\n")[0]
    return "\n".join([f"{introduction}<!-- errors:begin -->", *own, "", *kafka, "<!-- errors:end -->\n"])


def test_errors_page_is_up_to_date() -> None:
    text = render_errors_page()
    assert "| `TopicAlreadyExistsError` | 36 | no |" in text
    assert ERRORS.read_text() == text, "write it: PYTHONPATH=tests python tests/python/docs/test_reference.py"


def test_each_public_name_has_a_page() -> None:
    pages = "".join(page.read_text() for page in REFERENCE.glob("*.md"))
    rendered = set(re.findall(r"(?m)^::: strandline\.(\w+)$", pages))
    errors = set(re.findall(r"(?m)^\| `(\w+)`", ERRORS.read_text()))
    # Named tuples are on the `strandline.types` page, and the version is on the index page.
    without_page = set(sl.__all__) - rendered - errors - set(sl.types.__all__)
    assert without_page == {"errors", "__version__"}


if __name__ == "__main__":
    ERRORS.write_text(render_errors_page())
