"""After a failover, an `sl.state` matches its input, whichever topics the mirror had copied furthest."""

import itertools

import pyarrow as pa
import pytest

import strandline as sl

TOPICS = ("orders", "p-state", "p-state-totals")
ADD = (
    "SELECT user, sum(n)::BIGINT AS n FROM (SELECT user, n FROM totals UNION ALL SELECT user, n FROM orders) GROUP BY 1"
)
SUBSETS = [subset for size in range(4) for subset in itertools.combinations(TOPICS, size)]


def add(cluster: sl.Cluster, **amounts: int) -> None:
    with cluster.producer() as producer:
        producer.send_table("orders", [{"user": user, "n": amount} for user, amount in amounts.items()])
    inputs = {"orders": "orders", "totals": sl.state(key="user", schema={"user": pa.string(), "n": pa.int64()})}
    cluster.pipeline("p", {"totals": ADD}, inputs=inputs).run(until="latest")


@pytest.mark.parametrize("copied_further", SUBSETS, ids=str)
def test_totals_equal_the_sums_of_the_surviving_input(copied_further: tuple[str, ...]) -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        add(old, ada=1, bob=2)
        new.mirror(old).run(until="latest")
        add(old, ada=10, cy=20)
        if copied_further:
            new.mirror(old, topics=list(copied_further)).run(until="latest")
        new.mirror(old).failover()

        with pytest.warns(UserWarning, match="continues after a failover"):
            add(new, bob=100)
        # The next run loads the state from its changelog.
        add(new, ada=1000)

        totals = new.sql('SELECT user, n FROM latest."p-state-totals" ORDER BY 1').fetchall()
        assert totals == new.sql("SELECT user, sum(n) FROM orders GROUP BY 1 ORDER BY 1").fetchall()
