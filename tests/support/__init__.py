"""Helpers shared by tests and benchmarks: brokers, peers, traffic, waiting and transcript comparison."""

from pathlib import Path

#: The root of the checkout.
ROOT = Path(__file__).resolve().parents[2]
