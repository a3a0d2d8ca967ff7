"""A bare name means the field if there is one. `record:NAME` and `value.NAME` each have one meaning."""

import pickle
import re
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


def messages(cluster: sl.Cluster, topic: str) -> list[sl.Message]:
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        return list(consumer)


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
    ("query", "expected"),
    [
        ('SELECT n, "offset" AS x FROM events', [10, 20]),
        ('SELECT n, e."OFFSET" AS x FROM (FROM events) e', [10, 20]),
        ('WITH e AS (FROM events) SELECT n, e."offset" AS x FROM e', [10, 20]),
        ('SELECT n, "offset" + "value.offset" + "record:offset" AS x FROM events', [20, 41]),
        ('SELECT n, "offset" + "record:offset" AS x FROM plain', [0, 2]),
        ('SELECT n, "offset" AS x FROM events WHERE "offset" >= 20', [20]),
        ('SELECT n, "value.offset" AS x FROM events', [10, 20]),
        ('SELECT n, "record:offset" AS x FROM events WHERE "record:offset" > 0', [1]),
        ('SELECT n, "value.offset" AS "offset" FROM events WHERE "offset" > 10', [20]),
        ('SELECT n, meta."offset" AS x FROM events', [7, 7]),
        ('SELECT n, p."offset" AS x FROM events JOIN plain p USING (n)', [0, 1]),
        ("SELECT n, year('2026-01-01'::TIMESTAMP) AS x FROM events", [2026, 2026]),
    ],
)
def test_each_spelling_has_one_meaning(cluster: sl.Cluster, engine: Engine, query: str, expected: Any) -> None:
    assert engine(cluster, query) == expected


@ENGINES
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT n, n AS x FROM events NATURAL JOIN plain", [1, 2]),
        ("SELECT n, n AS x FROM (FROM events) NATURAL JOIN (FROM plain)", [1, 2]),
        ("SELECT n, p.partition AS x FROM events NATURAL JOIN plain p", [0, 0]),
    ],
)
def test_a_natural_join_compares_only_fields(cluster: sl.Cluster, engine: Engine, query: str, expected: Any) -> None:
    assert engine(cluster, query) == expected


def test_a_natural_join_without_a_syntax_tree_compares_only_fields(cluster: sl.Cluster) -> None:
    query = "CREATE TABLE t AS FROM events NATURAL JOIN plain; SELECT count(*) FROM t"
    assert cluster.sql(query).fetchall() == [(2,)]


def test_a_natural_join_compares_the_record_columns_that_scans_select(cluster: sl.Cluster) -> None:
    left = cluster.topic("events").scan(columns=["record:offset", "meta"])
    right = cluster.topic("plain").scan(columns=["offset", "n"])
    result = cluster.sql('SELECT "offset", n FROM l NATURAL JOIN r ORDER BY n', l=left, r=right)
    assert result.fetchall() == [(0, 1), (1, 2)]


@pytest.mark.parametrize(
    "query",
    [
        'SELECT n, e."record:offset", p."record:offset" FROM events e {} WHERE n > ? ORDER BY n',
        "WITH c AS (SELECT 1) SELECT n, p.timestamp IS NULL FROM c, (SELECT 1) x, events e {} WHERE n > ? ORDER BY n",
        "SELECT e.key, p.key FROM events e {} WHERE n > ? UNION ALL SELECT NULL, NULL",
    ],
)
def test_a_natural_join_does_not_compare_a_record_column_that_the_query_names(cluster: sl.Cluster, query: str) -> None:
    expected = cluster.sql(query.format("JOIN plain p USING (n)"), params=[0]).fetchall()
    assert len(expected) >= 2
    assert cluster.sql(query.format("NATURAL JOIN plain p"), params=[0]).fetchall() == expected


def test_a_natural_join_with_only_a_record_column_in_common_is_rejected(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match=r'record column "partition".* USING'):
        cluster.sql("SELECT partition FROM plain NATURAL JOIN hosts", hosts=pa.table({"partition": [0]}))


@pytest.mark.parametrize(
    ("query", "first_value"),
    [
        ("SELECT * FROM plain", {"n": 1}),
        ('SELECT *, n + 1 AS m FROM plain WHERE "offset" < 5 ORDER BY timestamp, n', {"n": 1, "m": 2}),
        ("WITH p AS (FROM plain) SELECT p.* FROM p", {"n": 1}),
        ("FROM events", {"n": 1, "timestamp": 1000, "offset": 10, "meta": {"offset": 7}}),
        ("FROM plain a JOIN plain b USING (n) ORDER BY n", {"n": 1}),
        ('SELECT n, "offset" FROM plain', {"n": 1, "offset": 0}),
        ('SELECT * REPLACE (5 AS "offset") FROM plain', {"n": 1, "offset": 5}),
        ('SELECT * RENAME ("offset" AS position) FROM plain', {"n": 1, "position": 0}),
        ("FROM (SELECT n, 'k' AS key FROM plain)", {"n": 1, "key": "k"}),
        ("SELECT n, s.* FROM (SELECT n, {'key': 'k'} AS s FROM plain)", {"n": 1, "key": "k"}),
        ("SELECT n, unnest({'key': 'k'}) FROM plain", {"n": 1, "key": "k"}),
        ("SELECT n, v.* FROM plain, (VALUES ('k')) v(key)", {"n": 1, "key": "k"}),
        ("SELECT e.* EXCLUDE (meta) FROM events e, plain LIMIT 1", {"n": 1, "timestamp": 1000, "offset": 10}),
    ],
)
def test_sending_a_result_omits_the_record_columns_of_a_star(cluster: sl.Cluster, query: str, first_value: Any) -> None:
    with cluster.producer() as producer:
        producer.send_table("copy", cluster.sql(query))
    assert messages(cluster, "copy")[0].json() == first_value


def test_sending_a_result_copies_keys_timestamps_and_undecoded_values(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("texts", "tea", key="k", timestamp=SENT_AT).result()
        producer.send_table("copy", cluster.sql("FROM texts"), key="key", timestamp="timestamp")

    [copied] = messages(cluster, "copy")
    assert (copied.key, copied.value, copied.timestamp) == (b"k", b"tea", SENT_AT)


def test_a_statement_without_a_syntax_tree_reads_the_field(cluster: sl.Cluster) -> None:
    assert cluster.sql("CREATE TABLE t AS SELECT timestamp FROM events; FROM t").fetchall() == [(1000,), (2000,)]

    query = "CREATE TABLE t AS SELECT n, TIMESTAMP '2026-01-01', NULL::TIMESTAMP FROM events OFFSET 1; SELECT n FROM t"
    assert cluster.sql(query).fetchall() == [(2,)]


@pytest.mark.parametrize("columns", [None, ["n"]])
def test_a_window_uses_the_field_by_default(cluster: sl.Cluster, columns: list[str] | None) -> None:
    def window_starts(**options: Any) -> Any:
        inputs = sl.rows("events", columns=columns, **options)
        job = cluster.pipeline("p", "SELECT epoch_ms(window_start) FROM events", inputs=inputs, window="1s")
        return job.preview(frame="pyarrow")[0].to_pylist()

    assert window_starts() == [1000, 2000]
    assert window_starts(time="value.timestamp") == [1000, 2000]
    assert window_starts(time="record:timestamp") == [SENT_AT] * 2


def test_a_function_receives_the_field_under_its_name(cluster: sl.Cluster) -> None:
    def received(columns: Any) -> Any:
        inputs = []

        def copy(events: pa.Table) -> pa.Table:
            inputs.append(events)
            return events

        cluster.pipeline("p", copy, inputs=sl.rows("events", columns=columns)).preview()
        return max(inputs, key=len).to_pydict()

    assert received(None)["offset"] == [10, 20]
    assert received(None)["record:offset"] == [0, 1]
    assert received(["offset", "record:offset"]) == {"offset": [10, 20], "record:offset": [0, 1]}


def send_rare(cluster: sl.Cluster, field: str) -> sl.Topic:
    """Send 9,001 records, of which only one outside the sample has this field."""
    with cluster.producer() as producer:
        producer.send_table("rare", pa.table({"n": range(2000), "other": range(2000)}))
        producer.send_table("rare", [{"n": -1, field: 5, "tip": 1}])
        producer.send_table("rare", pa.table({"n": range(2000, 9000)}))
    assert "tip" not in cluster.topic("rare").scan(value_format="json").columns
    return cluster.topic("rare")


@ENGINES
@pytest.mark.parametrize("field", ["offset", "Offset"])
def test_a_query_finds_a_field_outside_the_sample(cluster: sl.Cluster, engine: Engine, field: str) -> None:
    send_rare(cluster, field)

    def read(query: str) -> list[Any]:
        if engine is not with_pipeline:
            return engine(cluster, query)
        return list(cluster.pipeline("p", query, inputs="rare").preview(frame="pyarrow")[1].to_pylist())

    assert read('SELECT n, "record:offset" AS x FROM rare WHERE n < 0') == [2000]
    assert read("SELECT n, partition AS x FROM rare WHERE n < 0") == [0]
    assert read('SELECT n, "offset" AS x FROM rare WHERE n < 0') == [5]
    assert read('SELECT n, "offset" AS x FROM (FROM rare) WHERE n < 0') == [5]
    assert read('SELECT n, "offset" AS x FROM rare WHERE "offset" < 2500') == [5]


def test_a_streamed_query_raises_at_a_field_outside_the_sample(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.scan._reading._CHECKED_BYTES", 0)
    send_rare(cluster, "Offset")

    with pytest.raises(Exception, match="missing from the inferred schema: Offset"):
        with_sql(cluster, 'SELECT n, "offset" AS x FROM rare WHERE n < 0')
    assert with_sql(cluster, 'SELECT n, "record:offset" AS x FROM rare WHERE n < 0') == [2000]
    assert with_sql(cluster, 'SELECT n, "value.Offset" + tip AS x FROM rare WHERE n < 0') == [6]


@pytest.mark.parametrize("columns", [None, ["n", "offset"], {"n": "n", "offset": "offset"}, ["offset", "value"]])
def test_a_scan_rereads_or_raises_at_a_field_outside_the_sample(cluster: sl.Cluster, columns: Any) -> None:
    scan = pickle.loads(pickle.dumps(send_rare(cluster, "offset").scan(value_format="json", columns=columns)))

    assert scan.to_pyarrow()["offset"].drop_null().to_pylist() == [5]
    with pytest.raises(ValueError, match="missing from the inferred schema: offset"):
        list(scan.to_batches())


def test_a_scan_finds_a_field_of_a_later_schema_version() -> None:
    with sl.Cluster(schema_registry=True) as cluster:
        with cluster.producer() as producer:
            for rows in (pa.table({"n": range(2000)}), [{"n": -1, "offset": 5}]):
                producer.send_table("rare", rows, value_format="avro")
            first_version = cluster.topic("rare").to_pyarrow(limit=1)["value"][0].as_py()
            producer.send_table("rare", pa.table({"value": [first_version] * 7000}), value="value")

        assert cluster.sql('SELECT sum("offset") FROM rare').fetchall() == [(5,)]


def test_a_field_that_appears_later_stops_a_stream(cluster: sl.Cluster) -> None:
    with cluster.topic("plain").stream("earliest", value_format="json") as stream:
        next(stream)
        put(cluster, "plain", {1: {"offset": 50}})
        with pytest.raises(ValueError, match=r'"record:NAME" or "value\.NAME"'):
            list(stream)


def test_a_field_that_appears_later_stops_a_view(cluster: sl.Cluster) -> None:
    view = cluster.view("last", 'SELECT max("offset") AS x FROM plain')
    with stepped(view) as running:
        running.step()
        put(cluster, "plain", {1: {"offset": 50}})
        with pytest.raises(ValueError, match='"record:offset" for the record column'):
            running.step()
    with pytest.raises(sl.JobError, match='"record:offset" for the record column'):
        view.run(until="latest")

    cluster.view("last", 'SELECT max("record:offset") AS x FROM plain').run(until="latest")
    assert cluster.sql("FROM views.last").fetchall() == [(2,)]


def test_a_field_that_appears_later_stops_a_pipeline_that_uses_its_name(cluster: sl.Cluster) -> None:
    def run(name: str, query: str) -> list[Any]:
        cluster.pipeline(name, query, inputs="plain", output=name).run(until="latest")
        return [message.json() for message in messages(cluster, name)]

    run("named", 'SELECT "offset" AS x FROM plain')
    run("copied", "FROM plain")
    put(cluster, "plain", {1: {"n": 3, "offset": 50}})

    with pytest.raises(sl.PipelineError, match='"record:offset" for the record column'):
        run("named", 'SELECT "offset" AS x FROM plain')
    assert run("named", 'SELECT "record:offset" AS x FROM plain') == [{"x": 0}, {"x": 1}, {"x": 2}]
    assert run("copied", "FROM plain")[-1] == {"n": 3, "offset": 50}


def test_jobs_of_an_earlier_release_keep_their_names_and_types(cluster: sl.Cluster) -> None:
    query = 'SELECT n, "offset" AS own, "value.offset" AS field, typeof(day) AS kind FROM dated'
    pipeline = cluster.pipeline("p", query, inputs="dated", output="out")
    copy = cluster.pipeline("copy", "FROM dated", inputs="dated", output="copy")
    view = cluster.view("v", query, key="n")
    new_entries = b"record_names|fields_first|input_types"

    put(cluster, "dated", {1: {"n": 1, "offset": 10, "day": "2026-03-02"}})
    for job in (pipeline, copy, view):
        job.run(until="latest")
        states = messages(cluster, f"{job.name}-state")
        *_, checkpoint = (state for state in states if re.search(new_entries, state.value or b""))
        earlier = re.sub(new_entries, b"unused", checkpoint.value or b"")
        with cluster.producer() as producer:
            producer.send(checkpoint.topic, earlier, key=checkpoint.key)

    expected = {"n": 2, "own": 1, "field": 20, "kind": "VARCHAR"}
    put(cluster, "dated", {2: {"n": 2, "offset": 20, "day": "2026-03-03"}})
    for job in (pipeline, copy, view, view):
        job.run(until="latest")
    assert messages(cluster, "out")[-1].json() == expected
    assert cluster.sql("FROM views.v WHERE n = 2").fetchall() == [(*expected.values(),)]
    assert messages(cluster, "copy")[-1].json().items() >= {"offset": 1, "value.offset": 20}.items()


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
