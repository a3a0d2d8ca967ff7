"""A gallery program that runs a pipeline, which guarantees exactly-once results."""

# Import these at module level, so that the fork server imports them once instead of on every start.
import pyarrow.acero
import pyarrow.compute

import strandline as sl
from strandline.explore import Run
from strandline.pipeline import rows


def three_payments(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        for ts in (1_000, 61_000, 121_000):
            producer.send("payments", {"ts": ts, "amount": ts // 1000})


def pipeline(run: Run) -> None:
    def totals(payments: pyarrow.Table) -> pyarrow.Table:
        return payments.group_by("window_start").aggregate([("amount", "sum")])

    with sl.connect(run.bootstrap_servers) as client:
        inputs = {"payments": rows("payments", time="ts")}
        client.pipeline("totals", totals, inputs=inputs, window="1m", output="totals").run(until="latest")


def written(run: Run) -> list[bytes | None]:
    """Return only the results, because the pipeline's state topic differs from run to run."""
    return [message.value for message in run.messages("totals")]
