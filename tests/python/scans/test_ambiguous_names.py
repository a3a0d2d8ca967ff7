"""A name that is both a field and a record column raises, and each meaning has its own spelling."""

from collections.abc import Callable, Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.views import put, stepped

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

SENT_AT = 1_700_000_000_000


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.create_topic("events", retention_ms=-1)
        with cluster.producer() as producer:
            for n in (1, 2):
                value = {"n": n, "timestamp": 1000 * n, "offset": 10 * n, "meta": {"offset": 7}}
                producer.send("events", value, timestamp=SENT_AT)
                producer.send("plain", {"n": n})
        yield cluster


def with_sql(cluster: sl.Cluster, query: str) -> list[Any]:
    return [row[1] for row in sorted(cluster.sql(query).fetchall())]


def with_view(cluster: sl.Cluster, query: str) -> list[Any]:
    cluster.view("result", query, key="n").run(until="latest")
    return with_sql(cluster, "FROM views.result")


def with_pipeline(cluster: sl.Cluster, query: str) -> list[Any]:
    inputs: dict[str, Any] = {"events": "events", "plain": "plain"}
    result = cluster.pipeline("p", query, inputs=inputs).preview(frame="pyarrow", check=False)
    return list(result.sort_by("n")[1].to_pylist())


ENGINES = pytest.mark.parametrize("engine", [with_sql, with_view, with_pipeline])
Engine = Callable[[sl.Cluster, str], list[Any]]


@ENGINES
@pytest.mark.parametrize(
    "query",
    [
        'SELECT n, "offset" AS x FROM events',
        'SELECT n, e."OFFSET" AS x FROM (FROM events) e',
        'WITH e AS (FROM events) SELECT n, e."offset" AS x FROM e',
    ],
)
def test_a_bare_name_raises(cluster: sl.Cluster, engine: Engine, query: str) -> None:
    with pytest.raises((ValueError, sl.errors.JobError), match=r'ambiguous.*"value.offset".*"record:offset"'):
        engine(cluster, query)


@ENGINES
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ('SELECT n, "value.offset" AS x FROM events', [10, 20]),
        ('SELECT n, "record:offset" AS x FROM events WHERE "record:offset" > 0', [1]),
        ('SELECT n, "value.offset" AS "offset" FROM events WHERE "offset" > 10', [20]),
        ('SELECT n, meta."offset" AS x FROM events', [7, 7]),
        ('SELECT n, p."offset" AS x FROM events JOIN plain p USING (n)', [0, 1]),
        ("SELECT n, year('2026-01-01'::TIMESTAMP) AS x FROM events", [2026, 2026]),
    ],
)
def test_other_spellings_have_one_meaning(cluster: sl.Cluster, engine: Engine, query: str, expected: Any) -> None:
    assert engine(cluster, query) == expected


def test_a_statement_without_a_syntax_tree_is_checked(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match="ambiguous"):
        cluster.sql("CREATE TABLE t AS SELECT timestamp FROM events; FROM t")

    query = "CREATE TABLE t AS SELECT n, TIMESTAMP '2026-01-01', NULL::TIMESTAMP FROM events OFFSET 1; SELECT n FROM t"
    assert cluster.sql(query).fetchall() == [(2,)]


@pytest.mark.parametrize("columns", [None, ["n"]])
def test_a_window_requires_an_explicit_time(cluster: sl.Cluster, columns: list[str] | None) -> None:
    def window_starts(**options: Any) -> Any:
        inputs = sl.rows("events", columns=columns, **options)
        job = cluster.pipeline("p", "SELECT epoch_ms(window_start) FROM events", inputs=inputs, window="1s")
        return job.preview(frame="pyarrow")[0].to_pylist()

    with pytest.raises(sl.PipelineError, match=r'time="value.timestamp".*time="record:timestamp"'):
        window_starts()
    assert window_starts(time="value.timestamp") == [1000, 2000]
    assert window_starts(time="record:timestamp") == [SENT_AT] * 2


def test_a_function_must_choose_its_columns(cluster: sl.Cluster) -> None:
    def received(columns: Any) -> Any:
        def copy(events: pa.Table) -> pa.Table:
            return events

        return cluster.pipeline("p", copy, inputs=sl.rows("events", columns=columns)).preview().to_pydict()

    for columns in (None, ["offset"]):
        with pytest.raises(sl.PipelineError, match=r"ambiguous.* columns="):
            received(columns)
    assert received(["value.offset", "offset"]) == {"value.offset": [10, 20], "offset": [0, 1]}


@pytest.mark.parametrize("engine", [with_sql, with_view])
@pytest.mark.parametrize("checked_bytes", [0, 1 << 20], ids=["streamed", "loaded"])
def test_a_field_outside_the_sample_is_ambiguous(
    cluster: sl.Cluster, engine: Engine, checked_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.scan._reading._CHECKED_BYTES", checked_bytes)
    with cluster.producer() as producer:
        producer.send_table("rare", pa.table({"n": range(2000), "other": range(2000)}))
        producer.send_table("rare", [{"n": -1, "Offset": 5, "tip": 1}])
        producer.send_table("rare", pa.table({"n": range(2000, 9000)}))
    assert "Offset" not in cluster.topic("rare").scan(value_format="json").columns

    assert engine(cluster, "SELECT n, partition AS x FROM rare WHERE n < 0") == [0]
    with pytest.raises(Exception, match=r'ambiguous.*"value.Offset"'):
        engine(cluster, 'SELECT n, "offset" AS x FROM rare WHERE n < 0')
    assert engine(cluster, 'SELECT n, "record:offset" AS x FROM rare WHERE n < 0') == [2000]


def test_a_field_that_appears_later_stops_a_running_view(cluster: sl.Cluster) -> None:
    with stepped(cluster.view("last", 'SELECT max("offset") AS x FROM plain')) as view:
        view.step()
        put(cluster, "plain", {1: {"offset": 50}})
        with pytest.raises(ValueError, match="ambiguous"):
            view.step()


@pytest.mark.parametrize("engine", [with_sql, with_view])
def test_fields_that_differ_only_in_case(cluster: sl.Cluster, engine: Engine) -> None:
    with cluster.producer() as producer:
        producer.send_table("twins", [{"n": 1, "id": 2, "ID": 3, "tags": {"env": 4, "Env": 5}}])

    with pytest.raises((ValueError, sl.JobError), match='write "ID_1"'):
        engine(cluster, "SELECT n, ID AS x FROM twins")
    with pytest.raises((ValueError, sl.JobError), match=r'columns=.*"tags\.Env"'):
        engine(cluster, "SELECT n, tags.Env AS x FROM twins")

    assert engine(cluster, "SELECT n, id AS x FROM twins") == [2]
    assert engine(cluster, 'SELECT n, "ID_1" AS x FROM twins') == [3]
    assert cluster.sql("FROM twins", columns={"x": "tags.Env"}).fetchall() == [(5,)]
