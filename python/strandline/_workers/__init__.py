"""The workers of `Consumer.process` and `Queue.run`, and the loops over queues."""
