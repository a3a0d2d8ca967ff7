"""SQL distinguishes a forbidden topic from a missing one."""

from collections.abc import Iterator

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
