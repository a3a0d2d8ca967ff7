"""Run the docstring examples as doctests, against in-process clusters."""

import doctest
import inspect
import pkgutil
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType

import pytest

import strandline


def documented() -> Iterator[tuple[str, str]]:
    """Yield the qualified name and docstring of each module and public member whose docstring contains an example."""
    infos = pkgutil.walk_packages(strandline.__path__, "strandline.")
    # Skip the Ray and Spark source modules, because they import Ray and Spark.
    names = [info.name for info in infos if not info.name.endswith(("__main__", "ray_source", "spark_source"))]
    modules = [strandline, *map(import_module, names)]
    seen: set[int] = set()

    def walk(owner: object, name: str) -> Iterator[tuple[str, str]]:
        if id(owner) in seen:
            return
        seen.add(id(owner))
        text = inspect.getdoc(owner)
        if text and ">>>" in text:
            yield name, text
        if isinstance(owner, ModuleType) or inspect.isclass(owner):
            for key, value in list(vars(owner).items()):
                home = str(getattr(value, "__module__", "strandline"))
                code = callable(value) or inspect.isdatadescriptor(value)
                if code and not key.startswith("_") and home.startswith("strandline"):
                    yield from walk(value, f"{name}.{key}")

    for module in modules:
        yield from walk(module, module.__name__)


# Sort the examples, because class attributes are ordered differently in each process and all pytest-xdist workers must
# collect tests in the same order.
EXAMPLES = dict(sorted(documented()))


def test_examples_are_found_in_rust_and_in_python() -> None:
    assert {"strandline", "strandline.Cluster", "strandline.Producer.send", "strandline.errors"} <= EXAMPLES.keys()


@pytest.mark.parametrize("name", EXAMPLES)
def test_docstring_example_prints_documented_output(name: str) -> None:
    example = doctest.DocTestParser().get_doctest(EXAMPLES[name], {}, name, None, None)
    output: list[str] = []
    result = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(example, out=output.append)
    assert result.failed == 0, "".join(output)
