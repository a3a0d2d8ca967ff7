"""What the tests and the benchmarks share: brokers, peers, traffic, waits and the comparison of transcripts."""

from pathlib import Path

#: The root of the checkout.
ROOT = Path(__file__).resolve().parents[2]
