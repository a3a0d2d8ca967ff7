"""Reads the metrics of producers, consumers and queues for Prometheus and OpenTelemetry."""
