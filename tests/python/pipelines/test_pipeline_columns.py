"""Input columns for fields that are rare, have only been null, or change type."""

import datetime as dt
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import pipeline, written
from support.schemas import Subject, record
from support.soak import sample

INFERRED = {"events": sl.rows("in", time="ts")}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def put(cluster: sl.Cluster, *rows: Any) -> None:
    with cluster.producer() as producer:
        for row in rows:
            producer.send("in", row)


def summed(events: pd.DataFrame) -> Any:
    return events.groupby("window_start").tip.sum()


def filled(events: pl.DataFrame) -> Any:
    return events.select(pl.col("tip").fill_null(0))


def filled_beside_text(events: pl.DataFrame) -> Any:
    return events.select(pl.col("tip").fill_null(0), pl.col("note").str.to_uppercase())


def added_beside_text(events: pl.DataFrame) -> Any:
    return events.select((pl.col("tip") + 0).fill_null(0), pl.col("note").str.to_uppercase())


@pytest.mark.parametrize("query", [summed, filled, filled_beside_text, added_beside_text])
def test_all_null_field_is_a_string_only_if_the_query_requires_it(cluster: sl.Cluster, query: Any) -> None:
    for row in ({"ts": 0, "tip": None, "note": None}, {"ts": 1000, "tip": 4, "note": "a"}):
        put(cluster, row)
        pipeline(cluster, query, inputs=INFERRED).run(until="end")
    assert written(cluster, column="tip") == [0, 4]


@pytest.mark.parametrize("value_format", ["json", "avro", "protobuf", "json-schema"])
def test_output_accepts_later_values_in_initially_untyped_columns(cluster: sl.Cluster, value_format: str) -> None:
    def renamed(events: pl.DataFrame) -> Any:
        return events.select("ts", "tags", "user", remark="note")

    for ts, text in [(0, None), (1000, "a")]:
        put(cluster, {"ts": ts, "note": text, "user": text, "tags": [text] if text else []})
        pipeline(cluster, renamed, inputs=INFERRED, key="user", value_format=value_format).run(until="end")
    last = cluster.topic("out").to_pyarrow(value_format="json" if value_format == "json" else "schema").to_pylist()[-1]
    assert (last["tags"], last["user"], last["remark"]) == (["a"], "a", "a")


def discounts(events: pd.DataFrame) -> Any:
    return events.loc[events.off.notna(), ["off"]]


@pytest.mark.matrix
@pytest.mark.parametrize("query", ["SELECT off FROM events WHERE off > 0", discounts])
@pytest.mark.parametrize("value", ["json", "schema"])
def test_query_can_use_field_first_seen_in_a_later_micro_batch(cluster: sl.Cluster, query: Any, value: str) -> None:
    with cluster.producer() as producer:
        for columns in ({"ts": range(1700)}, {"ts": [1700], "off": [3]}, {"ts": range(1701, 6000)}):
            producer.send_table("in", pl.DataFrame(columns), value_format="json" if value == "json" else "avro")
    job = pipeline(cluster, query, inputs={"events": sl.rows("in", time="ts", value_format=value)}, batch_rows=1500)
    assert len(job.preview(end=10)) == 0
    job.run(until="end")
    assert written(cluster, column="off") == [3]


@pytest.mark.parametrize("errors", ["raise", "reject"])
def test_fractional_value_widens_an_integer_column(cluster: sl.Cluster, errors: str) -> None:
    inputs = {"events": sl.rows("in", time="ts", errors=errors)}
    job = pipeline(cluster, "SELECT n + items[1].n AS n FROM events", inputs=inputs)
    put(cluster, {"ts": 0, "n": 5, "items": [{"n": 1}]})
    job.run(until="latest")
    put(cluster, {"ts": 1, "n": 7.5, "items": [{"n": 0.25}]}, *[{"ts": 2, "n": "junk"}] * (errors == "reject"))
    job.run(until="latest")
    job.run(until="end")
    assert written(cluster, column="n") == [6, 7.75]


def test_fractional_value_does_not_round_large_integers(cluster: sl.Cluster) -> None:
    job = pipeline(cluster, "SELECT id FROM events", inputs={"events": sl.rows("in", time="ts", errors="reject")})
    for ts, number in enumerate([2**60 + 1, 0.5, 2**60 + 3]):
        put(cluster, {"ts": ts * 1000, "id": number})
        job.run(until="end")
    assert written(cluster, column="id") == [2**60 + 1, 2**60 + 3]


def test_new_field_mixing_int64_and_uint64_must_be_declared(cluster: sl.Cluster) -> None:
    for row in ({"ts": 0}, {"ts": 1000, "id": -1}):
        put(cluster, row)
        pipeline(cluster, "FROM events", inputs=INFERRED).run(until="end")
    put(cluster, {"ts": 2000, "id": 2**63})
    with pytest.raises(sl.PipelineError, match="id of in has values of a new type"):
        pipeline(cluster, "FROM events", inputs=INFERRED).run(until="end")

    declared = sl.rows("in", time="ts", schema={"ts": pa.int64(), "id": pa.string()})
    pipeline(cluster, "FROM events", inputs={"events": declared}).run(until="end")
    assert written(cluster, column="id")[-1] == str(2**63)


@pytest.mark.parametrize("value_format", ["json", "json-schema", "avro"])
def test_dicts_in_a_result_keep_only_their_own_keys(cluster: sl.Cluster, value_format: str) -> None:
    cells = [{"a": 1}, {"b": 2}, {"a": 3, "b": 4}]

    def ragged(events: pd.DataFrame) -> Any:
        own = [cells[ts] for ts in events.ts]
        return pd.DataFrame({"n": events.ts, "own": own, "inner": [[{"in": cell}] for cell in own]})

    put(cluster, *({"ts": ts} for ts in range(3)))
    with cluster.producer() as producer:
        if value_format == "avro":
            # An Avro record has the same fields in every row, whereas a map's keys can vary.
            maps = pa.array([[("a", 1)]], pa.map_(pa.string(), pa.int64()))
            inner = pa.array([[{"in": [("a", 1)]}]], pa.list_(pa.struct({"in": maps.type})))
            producer.send_table("out", pa.table({"n": [0], "own": maps, "inner": inner}), value_format="avro")
    pipeline(cluster, ragged, inputs=INFERRED, window=None, value_format=value_format, start="earliest").run(
        until="end"
    )
    with cluster.consumer("out", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        rows = [message.json() if value_format == "json" else message.decode() for message in consumer]
    assert rows[-3:] == [{"n": n, "own": cell, "inner": [{"in": cell}]} for n, cell in enumerate(cells)]


def test_only_named_times_are_parsed_and_headers_are_opt_in(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("in", {"ts": "2024-03-01T00:00:00Z"}, headers=[("a", b"1")])
    plain, named = (
        pipeline(cluster, query, inputs=INFERRED, window=None).preview()
        for query in ("FROM events", "SELECT ts FROM events")
    )
    assert plain["ts"].dtype == pl.String
    assert named["ts"].to_list() == [dt.datetime(2024, 3, 1, tzinfo=dt.UTC)]
    assert "headers" not in plain.columns
    inputs = {"events": sl.rows("in", columns=["headers"])}
    assert pipeline(cluster, "SELECT len(headers) FROM events", inputs=inputs, window=None).preview().item() == 1


@pytest.mark.parametrize("form", ["avro", "json-schema"])
def test_untyped_schema_field_takes_type_of_first_non_null_value(cluster: sl.Cluster, form: str) -> None:
    rows = [{"tip": None, "card": {"fee": None}, "sizes": []}, {"tip": 4, "card": {"fee": 0.5}, "sizes": [1]}]
    inputs = {"events": sl.rows("in", value_format="schema")}
    for row in rows:
        with cluster.producer() as producer:
            producer.send_table("in", [row], value_format=form)
        pipeline(cluster, "SELECT tip, card, sizes FROM events", inputs=inputs, window=None).run(until="end")
    assert cluster.topic("out").to_pyarrow(value_format="json", columns=["value"]).to_pylist() == rows


def select_x_polars(events: pl.DataFrame) -> Any:
    return events.select("x")


def select_x_pandas(events: pd.DataFrame) -> Any:
    return events[["x"]]


@pytest.mark.matrix
@pytest.mark.parametrize("query", ["SELECT x FROM events", select_x_polars, select_x_pandas])
@pytest.mark.parametrize(
    ("form", "cells"),
    [
        ("avro", [{"floor": None, "tags": []}, {"floor": 3, "tags": [1]}]),
        ("avro", [Decimal("9.99"), Decimal("1019.99")]),
        ("avro", [[{"price": Decimal("9.99")}], [{"price": Decimal("1019.99")}]]),
        ("json-schema", [[{"price": None}], [{"price": 5}], [{"price": 5.5}]]),
    ],
    ids=["nulls", "decimals", "inner decimals", "fractions"],
)
def test_output_schema_evolves_with_the_input_schema(cluster: sl.Cluster, query: Any, form: str, cells: Any) -> None:
    inputs = {"events": sl.rows("in", value_format="schema")}
    for cell in cells:
        with cluster.producer() as producer:
            producer.send_table("in", [{"x": cell}], value_format=form)
        pipeline(cluster, query, inputs=inputs, window=None, value_format=form).run(until="end")
    assert cluster.topic("out").to_pyarrow(value_format="schema")["x"].to_pylist() == cells


@pytest.mark.parametrize("path", ["paid.", ""])
def test_a_record_that_becomes_a_union_keeps_its_fields(cluster: sl.Cluster, path: str) -> None:
    card, cash = record("Card", amount="int"), record("Cash", given="int")
    with cluster.producer() as producer:
        topic = Subject(cluster, producer)
        inputs = {"events": sl.rows(topic.topic, value_format="schema")}
        for kinds in ([card], [card, cash]):
            paid = {"amount": 5}
            topic.send_avro(*(record("Order", paid=kinds), {"paid": paid}) if path else (kinds, paid))
            pipeline(cluster, f"SELECT {path}amount FROM events", inputs=inputs, window=None).run(until="end")
    assert cluster.topic("out").to_pyarrow(value_format="auto")["amount"].to_pylist() == [5, 5]


def test_a_record_that_becomes_a_union_within_a_list_keeps_its_fields(cluster: sl.Cluster) -> None:
    card, cash = record("Card", amount="int"), record("Cash", given="int")
    with cluster.producer() as producer:
        topic = Subject(cluster, producer)
        inputs = {"events": sl.rows(topic.topic, value_format="schema")}
        for kinds, payments in (([card], [{"amount": 5}]), ([card, cash], [{"given": 9}, {"amount": 6}])):
            topic.send_avro(record("Order", paid={"type": "array", "items": kinds}), {"paid": payments})
            query = "SELECT [payment.amount FOR payment IN paid] AS amounts FROM events"
            pipeline(cluster, query, inputs=inputs, window=None).run(until="end")
    assert cluster.topic("out").to_pyarrow(value_format="auto")["amounts"].to_pylist() == [[5], [None, 6]]


@pytest.mark.matrix
@pytest.mark.parametrize("query", ["SELECT x FROM events", select_x_polars, select_x_pandas])
@pytest.mark.parametrize(
    ("form", "first", "later"), [("protobuf", None, "a"), ("protobuf", [], ["a"]), ("json", {}, {"a": 1})], ids=str
)
def test_empty_first_value_does_not_corrupt_later_values(
    cluster: sl.Cluster, query: Any, form: str, first: Any, later: Any
) -> None:
    inputs = {"events": sl.rows("in", value_format="schema")}
    for cell in (first, later):
        with cluster.producer() as producer:
            producer.send_table("in", [{"x": cell}], value_format="json-schema")
        pipeline(cluster, query, inputs=inputs, window=None, value_format=form).run(until="end")
    last = cluster.topic("out").to_pyarrow(start=1, value_format="json" if form == "json" else "schema")
    assert last["x"].to_pylist() == [later]


def test_precision_loss_in_float64_is_logged(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    for count, price in enumerate([Decimal("19.99"), Decimal("19.99") * 7 / 31]):
        put(cluster, {"line": {"price": price}})
        pipeline(cluster, "SELECT line FROM events", inputs={"events": "in"}, window=None).run(until="end")
        assert caplog.text.count("line.price of in has values that float64 cannot represent") == count


def run_per_cell(
    cluster: sl.Cluster, query: Any, form: str, cells: list[Any], compatibility: str, schema: Any = None
) -> Subject:
    """Run one micro-batch per JSON value in `cells`, and return the output subject."""
    with cluster.producer() as producer:
        out = Subject(cluster, producer)
    out.ask("PUT", f"/config/{out.name}", compatibility=compatibility)
    if schema is not None:
        out.register(schema, form.upper())
    for cell in cells:
        put(cluster, {"x": cell})
        cluster.pipeline("p", query, inputs={"events": sl.rows("in")}, output=out.topic, value_format=form).run(
            until="end"
        )
    return out


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "json-schema"])
@pytest.mark.parametrize("query", ["SELECT x FROM events", select_x_polars, select_x_pandas])
@pytest.mark.parametrize(
    "cells", [[None, 1, 2.5, 3], [[1], [2.5]], [[{"a": 1, "b": 1}], [{"a": 0.5, "b": 2}]]], ids=str
)
def test_fractional_value_promotes_integer_output_column(
    cluster: sl.Cluster, query: Any, form: str, cells: Any
) -> None:
    assert [row["x"] for row in run_per_cell(cluster, query, form, cells, "BACKWARD").rows()] == cells


@pytest.mark.parametrize(("form", "compatibility"), [("avro", "BACKWARD"), ("json-schema", "FULL")])
def test_whole_number_floats_need_no_new_schema_version(cluster: sl.Cluster, form: str, compatibility: str) -> None:
    def query(events: pa.Table) -> Any:
        return pa.table({"x": [{"a": float(value) if value else value, "b": 0.5} for value in events["x"].to_pylist()]})

    out = run_per_cell(cluster, query, form, [0, 1], compatibility)
    assert ([row["x"]["a"] for row in out.rows()], out.latest()["version"]) == ([0, 1], 1)


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "json-schema", "protobuf"])
@pytest.mark.parametrize("query", ["SELECT x FROM events", select_x_polars, select_x_pandas])
def test_fully_compatible_output_accepts_nulls_and_empty_lists(cluster: sl.Cluster, query: Any, form: str) -> None:
    cells = [
        {"floor": 1, "sizes": [1], "note": None, "tags": []},
        {"floor": None, "sizes": [], "note": "a", "tags": ["b"]},
    ]
    assert [row["x"] for row in run_per_cell(cluster, query, form, cells, "FULL").rows()] == cells


@pytest.mark.parametrize(("form", "cell"), [("avro", 5), ("protobuf", 5), ("json-schema", "a")])
def test_fully_compatible_output_accepts_first_non_null_value(cluster: sl.Cluster, form: str, cell: object) -> None:
    out = run_per_cell(cluster, "SELECT x, 1 AS id FROM events", form, [None, None, cell, None], "FULL")
    assert [row["x"] for row in out.rows()] == [None, None, cell, None]


@pytest.mark.parametrize("form", sample(["avro", "json-schema", "protobuf"], in_ci=["protobuf"]))
def test_all_null_column_reaches_the_downstream_pipeline(cluster: sl.Cluster, form: str) -> None:
    rows = [{"id": 1, "x": cell} for cell in (None, 5)]
    for row in rows:
        put(cluster, row)
        for source, output in ((sl.rows("in"), "mid"), (sl.rows("mid", value_format="schema"), "out")):
            step = cluster.pipeline(
                output, "SELECT id, x FROM e", inputs={"e": source}, output=output, value_format=form
            )
            step.run(until="end")
    assert cluster.topic("out").to_pyarrow(value_format="schema", columns=["value"]).to_pylist() == rows


@pytest.mark.parametrize("compatibility", ["BACKWARD", "FULL"])
def test_avro_default_does_not_replace_nulls_in_a_result(cluster: sl.Cluster, compatibility: str) -> None:
    schema = record("Order", id="int", x=["string", "null"])
    schema["fields"][1]["default"] = "EUR"
    out = run_per_cell(cluster, "SELECT 1 AS id, x FROM events", "avro", [None], compatibility, schema)
    assert out.rows() == [{"id": 1, "x": None}]


def test_null_in_non_optional_protobuf_field_raises(cluster: sl.Cluster) -> None:
    schema = 'syntax = "proto3"; message Order { int32 id = 1; double x = 2; }'
    with pytest.raises(sl.PipelineError, match="field x is null: it must be double"):
        run_per_cell(cluster, "SELECT 1 AS id, x FROM events", "protobuf", [None], "BACKWARD", schema)


@pytest.mark.parametrize(
    ("form", "cells"), [("json", [None, 9, "9"]), ("json", [None, {"a": 1}, 5]), ("avro", [9, "9"])], ids=str
)
@pytest.mark.parametrize("advice", ["schema", "query"])
def test_column_that_would_become_text_raises_until_it_is_declared_or_unused(
    cluster: sl.Cluster, form: str, cells: list[object], advice: str
) -> None:
    def run(query: str, **options: Any) -> int:
        inputs = {"events": sl.rows("in", value_format="json" if form == "json" else "schema", **options)}
        return pipeline(cluster, query, inputs=inputs, window=None).run(until="end").written

    def send(cell: object) -> None:
        schema = None if form == "json" else pa.schema({"x": pa.array([cell]).type, "name": pa.string()})
        with cluster.producer() as producer:
            producer.send_table("in", [{"x": cell, "name": "a"}], value_format=form, schema=schema)

    with cluster.producer() as producer:
        Subject(cluster, producer).ask("PUT", "/config/in-value", compatibility="NONE")
    for cell in cells[:-1]:
        send(cell)
        run("SELECT x FROM events")
    send(cells[-1])
    with pytest.raises(sl.PipelineError, match="x of in has values of a new type"):
        run("SELECT x FROM events")

    if advice == "schema":
        assert run("SELECT x FROM events", schema={"x": pa.string()}) == 1
        assert written(cluster, column="x")[-1] == str(cells[-1])
    else:
        assert run("SELECT name FROM events") == 1


def test_column_whose_schema_has_several_types_is_logged(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    inputs = {"events": sl.rows("in", value_format="schema")}
    for cell in ({"zip": "10115"}, {"zip": 10116}):
        assert "several types" not in caplog.text
        with cluster.producer() as producer:
            producer.send_table("in", [{"x": cell, "name": "a"}], value_format="json-schema")
        pipeline(cluster, "SELECT x FROM events", inputs=inputs, window=None).run(until="end")
    assert caplog.text.count("several types") == 1
    assert "x of in can have several types" in caplog.text


MAPS = {
    "avro": record("Row", x={"type": "map", "values": ["null", "long"]}),
    "protobuf": 'syntax = "proto3"; message Row { map<string, int64> x = 1; }',
}


@pytest.mark.matrix
@pytest.mark.parametrize("form", MAPS)
@pytest.mark.parametrize("query", ["SELECT x FROM events", select_x_polars])
def test_map_does_not_inherit_keys_from_earlier_rows(cluster: sl.Cluster, query: Any, form: str) -> None:
    cells = [{"a": 1}, {"b": 2}, {}]
    assert [dict(row["x"]) for row in run_per_cell(cluster, query, form, cells, "FULL", MAPS[form]).rows()] == cells


def test_dicts_written_as_a_map_keep_null_values(cluster: sl.Cluster) -> None:
    def query(events: pd.DataFrame) -> Any:
        return pd.DataFrame({"x": [{"a": 1, "b": None}] * len(events)})

    assert run_per_cell(cluster, query, "avro", [1], "FULL", MAPS["avro"]).rows() == [{"x": [("a", 1), ("b", None)]}]
