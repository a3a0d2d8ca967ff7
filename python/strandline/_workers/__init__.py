"""The workers of `Consumer.process` and `Queue.process`, and the loops over queues."""
