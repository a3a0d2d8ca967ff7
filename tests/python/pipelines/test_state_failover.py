"""After a failover, an `sl.state` matches its input, whichever topics the mirror had copied furthest."""

import itertools
import json

import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.log import last_record

TOPICS = ("orders", "p-state", "p-state-totals")
ADD = (
    "SELECT user, sum(n)::BIGINT AS n FROM (SELECT user, n FROM totals UNION ALL SELECT user, n FROM orders) GROUP BY 1"
)
SUBSETS = [subset for size in range(4) for subset in itertools.combinations(TOPICS, size)]


def totals(cluster: sl.Cluster) -> sl.Pipeline:
    inputs = {"orders": "orders", "totals": sl.state(key="user", schema={"user": pa.string(), "n": pa.int64()})}
    return cluster.pipeline("p", {"totals": ADD}, inputs=inputs)


def add(cluster: sl.Cluster, **amounts: int) -> None:
    with cluster.producer() as producer:
        producer.send_table("orders", [{"user": user, "n": amount} for user, amount in amounts.items()])
    totals(cluster).run(until="latest")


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

        stored = new.sql('SELECT user, n FROM latest."p-state-totals" ORDER BY 1').fetchall()
        assert stored == new.sql("SELECT user, sum(n) FROM orders GROUP BY 1 ORDER BY 1").fetchall()


@pytest.mark.parametrize("has_run_since", [False, True])
def test_checkpoint_without_changelog_ends_needs_one_run_before_a_failover(has_run_since: bool) -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        add(old, ada=1)
        checkpoint = last_record(old.topic("p-state"))
        del checkpoint["changelogs"]["p-state-totals"]["end"]
        with old.producer() as producer:
            # A checkpoint without positions, as after a reset, hides the earlier ones.
            for record in ({"format": checkpoint["format"]}, checkpoint):
                producer.send("p-state", json.dumps(record), key="p")
        if has_run_since:
            totals(old).run(until="latest")
        new.mirror(old).run(until="latest")
        new.mirror(old).failover()

        if has_run_since:
            with pytest.warns(UserWarning, match="continues after a failover"):
                add(new, ada=2)
            assert new.sql('SELECT n FROM latest."p-state-totals"').fetchall() == [(3,)]
        else:
            with pytest.raises(sl.PipelineError, match=r"none of its checkpoints matches.*call reset"):
                add(new, ada=2)


def tick(cluster: sl.Cluster, *times: int) -> None:
    with cluster.producer() as producer:
        producer.send_table("orders", [{"ts": time} for time in times])
    query = "SELECT ts, lag(ts) OVER (ORDER BY ts) AS earlier FROM totals QUALIFY NOT is_previous"
    inputs = {"totals": sl.rows("orders", time="ts", previous=1)}
    cluster.pipeline("p", query, inputs=inputs, output="out").run(until="end")


@pytest.mark.parametrize("copied_further", [("p-state",), ("p-state-totals",), ("orders", "p-state")], ids=str)
def test_previous_rows_come_from_the_surviving_input(copied_further: tuple[str, ...]) -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        tick(old, 1, 2)
        new.mirror(old).run(until="latest")
        tick(old, 3)
        new.mirror(old, topics=list(copied_further)).run(until="latest")
        new.mirror(old).failover()

        with pytest.warns(UserWarning, match="continues after a failover"):
            tick(new, 4)
        expected = 3 if "orders" in copied_further else 2
        assert new.sql("SELECT earlier FROM out WHERE ts = 4").fetchall() == [(expected,)]
