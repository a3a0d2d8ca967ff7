"""Type aliases for the objects that jobs and queries run on."""

from strandline._strandline import Client, Cluster, DataDir

# A connection to a running cluster.
type Connected = Client | Cluster
# Anything whose topics can be scanned.
type Readable = Client | Cluster | DataDir
