"""The Spark data source for `spark.read.format("strandline")`. Spark discovers it by package name."""

from strandline.scan._spark_source import TopicDataSource as DefaultSource

__all__ = ["DefaultSource"]
