"""Models are read and written the same way as in pydantic.

The oracles are `model_dump_json` and `model_validate_json`.
"""

import datetime as dt
import enum
import json
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, computed_field
from pydantic.alias_generators import to_camel

import strandline as sl
from support.schemas import Subject, record

FORMATS = ["json", "json-schema", "avro", "protobuf"]
SINCE = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True, serialize_by_alias=True)


class Line(Camel):
    unit_price: float
    pack_size: Size = Size.SMALL


class Order(Camel):
    order_id: int
    card_number: str = Field("none", exclude=True)
    order_lines: list[Line]

    @computed_field  # type: ignore[prop-decorator]
    @property
    def net_amount(self) -> float:
        return sum(line.unit_price for line in self.order_lines)


ORDER = Order(order_id=7, card_number="4111", order_lines=[Line(unit_price=2.5, pack_size=Size.LARGE)])
BY_FIELD_NAME = {"order_id": 7, "card_number": "none", "order_lines": [{"unit_price": 2.5, "pack_size": "l"}]}


def reading(form: str) -> str:
    return "json" if form == "json" else "schema"


@pytest.mark.parametrize("form", FORMATS)
def test_an_instance_is_written_as_pydantic_dumps_it(topic: Subject, form: Any) -> None:
    options: dict[str, Any] = {"schema": Order, "value_format": form}
    topic.producer.send(topic.topic, ORDER, **options).result()
    for key in (None, "order_id", "orderId"):
        assert topic.producer.send_table(topic.topic, [ORDER], key=key, **options).failed == []
    assert topic.rows(reading(form)) == [json.loads(ORDER.model_dump_json())] * 4
    assert topic.rows(reading(form), schema=Order) == [BY_FIELD_NAME] * 4


@pytest.mark.parametrize("form", FORMATS)
def test_dicts_and_tables_can_use_field_names_instead_of_aliases(topic: Subject, form: Any) -> None:
    tables: list[Any] = [[BY_FIELD_NAME], pa.Table.from_pylist([BY_FIELD_NAME])]
    for table in tables:
        assert topic.producer.send_table(topic.topic, table, schema=Order, value_format=form).failed == []
    assert topic.rows(reading(form)) == [json.loads(ORDER.model_dump_json()) | {"netAmount": None}] * 2


@pytest.mark.parametrize("form", ["json", "avro", "protobuf"])
def test_aliased_model_can_read_and_write_topic_that_uses_field_names(topic: Subject, form: Any) -> None:
    class Line(BaseModel):
        unit_price: float
        pack_size: str = "s"

    class Earlier(BaseModel):
        model_config = ConfigDict(title="Order")
        order_id: int
        card_number: str = "none"
        order_lines: list[Line]

    Earlier.__name__ = "Order"
    topic.producer.send(topic.topic, BY_FIELD_NAME, schema=Earlier, value_format=form)
    topic.producer.send(topic.topic, ORDER, schema=Earlier, value_format=form)
    topic.producer.send(topic.topic, ORDER, schema=Order, value_format=form).result()
    assert topic.rows(reading(form), schema=Order) == [BY_FIELD_NAME] * 3


class Visit(BaseModel):
    id: int = Field(alias="_id")
    page: str = Field("/", validation_alias=AliasChoices("url", "path"))
    note: str | None = "none"
    since: dt.datetime = SINCE
    tags: list[str] = ["new"]
    fee: Decimal = Decimal("1.5")


@pytest.mark.parametrize(
    "value",
    [
        {"_id": 1},
        {"_id": 1, "id": 2, "path": "b", "url": "a", "note": None, "tags": []},
        {"id": 2, "_id": 1, "url": "a", "path": "b"},
    ],
)
def test_aliases_and_defaults_are_read_as_pydantic_validates_them(topic: Subject, value: dict[str, Any]) -> None:
    expected = Visit.model_validate_json(json.dumps(value)).model_dump()
    topic.send_json(value, value)
    topic.producer.send(topic.topic, None, key="gone").result()
    assert topic.rows("json", schema=Visit) == [expected, expected, dict.fromkeys(expected)]
    kinds = {"_id": "long", "id": "long", "note": ["null", "string"], "tags": {"type": "array", "items": "string"}}
    topic.send_avro(record("Visit", **{name: kinds.get(name, "string") for name in value}), value)
    assert topic.rows(schema=Visit, start=3) == [expected]


@pytest.mark.parametrize("form", FORMATS)
def test_dict_gets_model_defaults_and_decimal_keeps_its_digits(topic: Subject, form: Any) -> None:
    fee = Decimal("12345678901234567890.123456789")
    topic.producer.send_table(topic.topic, [{"id": 1}, {"id": 2, "fee": fee}], schema=Visit, value_format=form)
    expected = [Visit(_id=1).model_dump(), Visit(_id=2, fee=fee).model_dump()]
    assert topic.rows(reading(form), schema=Visit) == expected


def test_required_field_missing_from_all_records_warns_in_every_api(topic: Subject) -> None:
    topic.send_json({"price": 2.5}, {"price": 3})
    source, warning = topic.cluster.topic(topic.topic), "requires the field unit_price, but no record"
    options: dict[str, Any] = {"value_format": "json", "schema": Line}
    with pytest.warns(UserWarning, match=warning):
        source.to_polars(**options)
    with pytest.warns(UserWarning, match=warning), source.stream("earliest", max_wait=0, **options) as stream:
        next(stream)
    with pytest.warns(UserWarning, match=warning):
        topic.cluster.sql(f"SELECT sum(unit_price) FROM {topic.topic}", **options).fetchall()
    inputs = {"lines": sl.rows(source, schema=Line)}
    with pytest.warns(UserWarning, match=warning):
        topic.cluster.pipeline(topic.topic, "SELECT pack_size FROM lines", inputs=inputs, output="sizes").run(
            until="latest"
        )
    topic.send_json({"unitPrice": 2.5})
    assert source.to_polars(batch_rows=1, **options).height == 3


def test_invalid_enum_value_warns_and_alias_path_raises(topic: Subject) -> None:
    class Nested(BaseModel):
        city: str | None = Field(None, validation_alias=AliasPath("address", "city"))

    topic.send_json({"unitPrice": 1, "packSize": "xl"})
    with pytest.warns(UserWarning, match="pack_size contains a value outside its enum"):
        assert topic.rows("json", schema=Line) == [{"unit_price": 1, "pack_size": "xl"}]
    with pytest.raises(TypeError, match=r"alias path address\.city"):
        topic.scan("json", schema=Nested)
