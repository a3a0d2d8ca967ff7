"""A pipeline produces the same rows with either broker, including across a restart."""

import pyarrow as pa

import strandline as sl
from support.compare import Transcript, side_by_side
from support.topics import create, wake_groups

QUERY = """SELECT epoch_ms(window_start) AS start, country, sum(amount)::BIGINT AS total
           FROM orders LEFT JOIN users USING (user) GROUP BY ALL"""


@side_by_side
def test_windows_a_table_and_rejected_rows(bootstrap: str) -> Transcript:
    orders, users = create(bootstrap, "piped-orders", 1), create(bootstrap, "piped-users", 2)
    wake_groups(bootstrap)
    with sl.connect(bootstrap) as client, client.producer() as producer:
        producer.send(users, {"country": "NO"}, key="ada")
        inputs = {"orders": sl.rows(orders, time="ts"), "users": sl.table(users, key_format="user")}
        name = f"{orders}-revenue"
        revenue = client.pipeline(
            name, QUERY, inputs=inputs, window="1s", lateness=0, idle=None, output=name, batch_rows=2
        )
        for times in ([100, 900, 1_100], [500, 1_200, 2_000]):
            producer.flush()
            producer.send_table(orders, pa.table({"ts": times, "user": ["ada"] * 3, "amount": times}))
            revenue.run(until="latest")
        rows = (
            client.topic(name).scan(value_format="json", columns=["start", "country", "total"]).to_pyarrow().to_pylist()
        )
        rejected = client.topic(f"{name}-rejected").scan(value_format="json").to_pyarrow()["reason"].to_pylist()
    assert [list(row.values()) for row in rows] == [[0, "NO", 1_000], [1_000, "NO", 2_300]]
    assert len(rejected) == 1
    return [rows, rejected]
