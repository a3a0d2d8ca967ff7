"""Topics for Spark: `spark.read.format("strandline")`. Spark finds a data source by this package's name."""

from strandline.scan._spark_source import TopicDataSource as DefaultSource

__all__ = ["DefaultSource"]
