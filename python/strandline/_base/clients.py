"""Type aliases for the objects that jobs and queries run on."""

from typing import TypeAlias

from strandline._strandline import Client, Cluster, DataDir

# A connection to a running cluster.
Connected: TypeAlias = Client | Cluster
# Anything whose topics can be scanned.
Readable: TypeAlias = Client | Cluster | DataDir
