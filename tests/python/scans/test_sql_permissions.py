"""SQL distinguishes a forbidden topic from a missing one."""

from collections.abc import Iterator

import duckdb
import pytest

import strandline as sl
from strandline.errors import TopicAuthorizationFailedError, UnknownTopicOrPartitionError
from strandline.types import Acl


@pytest.fixture(scope="module")
def analyst() -> Iterator[sl.Client]:
    acls = [Acl("User:ann", "READ", "TOPIC", name) for name in ("totals", "absent")]
    with sl.Cluster(users={"ann": "not-a-secret"}, acls=acls) as cluster:
        for name in ("sales", "totals", "totals-state"):
            cluster.create_topic(name)
        with sl.connect(**cluster.client_config("ann")) as client:
            yield client


@pytest.mark.parametrize(
    ("query", "topic"),
    [
        ("FROM sales", "sales"),
        ("FROM latest.sales", "sales"),
        ("FROM views.totals", "totals-state"),
        ("PIVOT sales ON key", "sales"),
    ],
)
def test_a_forbidden_topic_is_named(analyst: sl.Client, query: str, topic: str) -> None:
    with pytest.raises(TopicAuthorizationFailedError, match=f'not authorized to access topic "{topic}".*READ'):
        analyst.sql(query)


def test_a_misspelled_name_keeps_its_suggestion(analyst: sl.Client) -> None:
    with pytest.raises(TopicAuthorizationFailedError, match="did you mean totals"):
        analyst.sql("FROM total")


def test_a_permitted_topic_that_does_not_exist_is_not_found(analyst: sl.Client) -> None:
    with pytest.raises(UnknownTopicOrPartitionError, match='topic "absent" not found'):
        analyst.sql("FROM absent")


def test_a_statement_without_a_syntax_tree_keeps_its_other_errors(analyst: sl.Client) -> None:
    with pytest.raises(duckdb.CatalogException, match="no_such_function"):
        analyst.sql("CREATE TABLE t AS SELECT 1, sales, no_such_function() FROM (SELECT 1 AS sales)")


def test_a_view_whose_state_is_forbidden_is_not_read_as_its_changelog() -> None:
    acls = [Acl("User:ann", "READ", "TOPIC", name) for name in ("revenue", "orders", "events")]
    with sl.Cluster(users={"ann": "not-a-secret"}, acls=acls) as cluster, cluster.producer() as producer:
        view = cluster.view("revenue", "SELECT shop, sum(amount) AS total FROM orders GROUP BY ALL", key="shop")
        for amount in (1, 2):
            producer.send("orders", {"shop": "a", "amount": amount}, key="a").result()
            producer.send("events", {"amount": amount}, key={"id": 1}).result()
            view.run(until="latest")

        with sl.connect(**cluster.client_config("ann")) as client:
            with pytest.raises(TopicAuthorizationFailedError, match=r"read latest\.revenue"):
                client.sql("SELECT sum(total) FROM revenue")
            assert client.sql("SELECT sum(total) FROM latest.revenue").fetchall() == [(3,)]
            assert client.sql("SELECT total FROM t", t=client.topic("revenue")).fetchall() == [(1,), (3,)]
            for topic in ("orders", "events"):
                assert client.sql(f"SELECT sum(amount) FROM {topic}").fetchall() == [(3,)]
