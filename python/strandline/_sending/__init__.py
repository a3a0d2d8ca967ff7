"""Converts Python objects and DataFrames into records."""
