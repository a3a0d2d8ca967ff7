"""The interface for writing a topic to your own destination, exactly once. Pass a `Target` to `Cluster.export`."""

from strandline.targets._check import check_target
from strandline.targets._interface import Batch, StaleCheckpointError, Target

__all__ = ["Batch", "StaleCheckpointError", "Target", "check_target"]
