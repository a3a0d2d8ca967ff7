"""`AttributeError` hints that suggest replacements for methods from other Kafka clients, pandas and polars."""

from __future__ import annotations

_LIST_TOPICS = "use client.topics()"
_DATAFRAME_METHODS = [
    *("agg", "describe", "drop_duplicates", "dtypes", "filter", "group_by", "groupby", "iloc", "info", "iter_rows"),
    *("iterrows", "join", "loc", "merge", "plot", "query", "sample", "shape", "sort", "sort_values", "to_dict"),
    *("to_dicts", "unique", "value_counts", "with_columns"),
]
_CSV = 'scan(key_format="text", value_format="json", headers=False)'
_TABLE_ADVICE = {
    **dict.fromkeys(_DATAFRAME_METHODS, "this is not a DataFrame; call to_pandas() or to_polars() first"),
    **dict.fromkeys(("df", "toPandas", "to_df"), "use to_pandas()"),
    **dict.fromkeys(("collect", "pl"), "use to_polars()"),
    **dict.fromkeys(("arrow", "to_arrow"), "use to_pyarrow()"),
    "show": "use head()",
    "to_csv": f"use topic.{_CSV}.to_pandas().to_csv(path)",
    "write_csv": f"use topic.{_CSV}.to_polars().write_csv(path)",
}
_READERS = ("read_kafka", "read_topic", "scan_kafka", "read")
_CLIENT_ADVICE = {
    "list_topics": "use topics()",
    **dict.fromkeys(_READERS, 'use topic(name).to_pandas(value_format="auto"), or topic(name).scan()'),
    **dict.fromkeys(("send", "produce"), "use producer().send(topic, value)"),
    **dict.fromkeys(("write", "send_table"), "use producer().send_table(topic, frame)"),
}
_BATCH_ADVICE = dict.fromkeys(
    ("consume", "getmany"),
    "use process_batches(handler, max_records=..., max_wait=...), which waits for a batch to fill, or "
    "poll(max_records=..., timeout=...), which returns as soon as there is a message",
)
_ADVICE = {
    "strandline": {
        "list_topics": "use connect(address).topics()",
        **dict.fromkeys(_READERS, 'use connect(address).topic(name).to_pandas(value_format="auto")'),
    },
    "Client": _CLIENT_ADVICE,
    "Cluster": _CLIENT_ADVICE,
    "Producer": {
        "produce": "use send(topic, value, key=...); it returns a Delivery, whose result() replaces the callback",
        "poll": "remove the call: records are sent in the background, and flush() waits for delivery",
        "init_transactions": "use `with producer.transaction():`, which begins a transaction and commits or aborts it",
    },
    "Delivery": {"get": "use result(timeout=...)"},
    "Message": {"error": "poll() raises errors; value, key and offset are attributes: message.value, without ()"},
    "AsyncConsumer": _BATCH_ADVICE,
    "Consumer": {
        **_BATCH_ADVICE,
        "list_topics": _LIST_TOPICS,
        "topics": _LIST_TOPICS,
        "partitions_for_topic": "use client.topic(name).num_partitions for the partition count",
        "get_watermark_offsets": "use earliest_offsets([partition]) and latest_offsets([partition])",
        "commit_async": "use commit(), or rely on enable_auto_commit",
        "store_offsets": "use commit(message), with enable_auto_commit=False",
    },
    "Scan": {
        **_TABLE_ADVICE,
        **dict.fromkeys(("batches", "iter_batches"), "use to_batches()"),
        **dict.fromkeys(("ack", "checkpoint", "commit_offsets"), "use commit(), or save positions"),
        "lazy": "use scan_polars()",
        "to_parquet": "use write_parquet(path)",
    },
    "Topic": {
        **_TABLE_ADVICE,
        **{name: f"use scan().{name}" for name in ("columns", "schema")},
        **{name: f"use scan().{name}(...)" for name in ("count", "select", "to_numpy")},
        **dict.fromkeys(
            ("messages", "wait_for"), "in a test, use strandline.testing.KafkaTopic(name, cluster).messages(count)"
        ),
        **dict.fromkeys(("send", "produce"), "use client.producer().send(topic.name, value)"),
        **dict.fromkeys(("write", "append", "send_table"), "use client.producer().send_table(topic, frame)"),
        **dict.fromkeys(("commit", "committed", "read_new"), "use `with topic.scan(sl.committed(group_id)) as new:`"),
        "read": 'use to_pandas(value_format="auto"), or scan()',
    },
}


def missing(kind: str, name: str) -> str:
    """Return the `AttributeError` message for a missing attribute of the class named `kind`."""
    return f"{kind!r} object has no attribute {name!r}{hint(kind, name)}"


def hint(kind: str, name: str) -> str:
    """Return the advice to append to an `AttributeError`, if there is any."""
    advice = _ADVICE[kind].get(name)
    return f": {advice}" if advice else ""
