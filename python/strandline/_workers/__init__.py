"""Worker pools for `Consumer.process` and `Queue.process`, and iterators over queues."""
