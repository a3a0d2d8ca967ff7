"""Views and exports work on Apache Kafka, which acknowledges a commit before writing its transaction markers."""

from pathlib import Path

import pyarrow as pa
from pyarrow import parquet

import strandline as sl
from support.brokers import Broker
from support.lakes import delta_rows
from support.topics import create, wake_groups
from support.waiting import until


def test_running_view_and_its_exports_stay_current_on_kafka(kafka: Broker, tmp_path: Path) -> None:
    orders = create(kafka.bootstrap, "viewed-orders", 2)
    wake_groups(kafka.bootstrap)
    name = f"{orders}-revenue"
    query = f'SELECT customer, sum(amount) AS total FROM latest."{orders}" GROUP BY ALL'
    schema = {"customer": pa.string(), "total": pa.int64()}
    with sl.connect(kafka.bootstrap) as client, client.producer() as producer:
        for id, customer in enumerate("aab"):
            producer.send(orders, {"customer": customer, "amount": 5}, key=str(id)).result()
        files = client.export(f"{name}-files", name, tmp_path / "files", schema=schema, every="10ms")
        table = client.export(f"{name}-table", name, tmp_path / "table", format="delta", key="customer", schema=schema)
        with client.view(name, query, key="customer", by="customer").start() as live, files.start() as exporting:
            assert sorted(live.to_polars().rows()) == [("a", 10), ("b", 5)]
            table.run(until="latest")
            producer.send(orders, None, key="2").result()
            producer.send(orders, None, key="1").result()
            until("the view has the deletions", lambda: live.to_polars().rows() == [("a", 5)])
            until("the files have the change", lambda: exporting.status().written == 3)
        table.run(until="latest")
    assert sorted(parquet.read_table(tmp_path / "files")["total"].to_pylist()) == [5, 5, 10]
    assert delta_rows(tmp_path / "table").to_pylist() == [{"customer": "a", "total": 5}]
