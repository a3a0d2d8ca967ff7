"""What to write instead of the names of other Kafka clients, pandas and polars."""

from __future__ import annotations

_LIST_TOPICS = "write client.topics()"
_OF_FRAMES = [
    *("agg", "describe", "drop_duplicates", "dtypes", "filter", "group_by", "groupby", "iloc", "info", "iter_rows"),
    *("iterrows", "join", "loc", "merge", "plot", "query", "sample", "shape", "sort", "sort_values", "to_dict"),
    *("to_dicts", "unique", "value_counts", "with_columns"),
]
_CSV = 'scan(key_format="text", value_format="json", headers=False)'
_OF_TABLES = {
    **dict.fromkeys(_OF_FRAMES, "it is not a frame yet; call to_pandas() or to_polars() first"),
    **dict.fromkeys(("df", "toPandas", "to_df"), "write to_pandas()"),
    **dict.fromkeys(("collect", "pl"), "write to_polars()"),
    **dict.fromkeys(("arrow", "to_arrow"), "write to_pyarrow()"),
    "show": "write head()",
    "to_csv": f"write topic.{_CSV}.to_pandas().to_csv(path)",
    "write_csv": f"write topic.{_CSV}.to_polars().write_csv(path)",
}
_ADVICE = {
    "Producer": {
        "produce": "write send(topic, value, key=...); it returns a Delivery, whose result() replaces the callback",
        "poll": "leave the call out, because records are sent in the background; flush() waits for them",
        "init_transactions": "write `with producer.transaction():`, which begins, commits and aborts",
    },
    "Delivery": {"get": "write result(timeout=...)"},
    "Message": {"error": "poll() raises errors; value, key and offset are attributes: message.value, without ()"},
    "Consumer": {
        "consume": "write poll(max_records=..., timeout=...)",
        "list_topics": _LIST_TOPICS,
        "topics": _LIST_TOPICS,
        "partitions_for_topic": "client.topic(name).num_partitions is their number",
        "get_watermark_offsets": "write earliest_offsets([partition]) and latest_offsets([partition])",
        "commit_async": "write commit(), or leave the commits to enable_auto_commit",
        "store_offsets": "write commit(message), with enable_auto_commit=False",
    },
    "Scan": {**_OF_TABLES, "lazy": "write scan_polars()", "to_parquet": "write write_parquet(path)"},
    "Topic": {
        **_OF_TABLES,
        **{name: f"write scan().{name}" for name in ("columns", "schema")},
        **{name: f"write scan().{name}(...)" for name in ("count", "select")},
        **dict.fromkeys(
            ("messages", "wait_for"), "in a test, use strandline.testing.KafkaTopic(name, cluster).messages(count)"
        ),
        **dict.fromkeys(("send", "produce"), "write client.producer().send(topic.name, value)"),
    },
}


def missing(kind: str, name: str) -> str:
    """Return the text of the `AttributeError` for a name that a class lacks."""
    advice = _ADVICE[kind].get(name)
    return f"{kind!r} object has no attribute {name!r}" + (f": {advice}" if advice else "")
