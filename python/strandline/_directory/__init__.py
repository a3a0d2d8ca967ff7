"""Persistent data directories that several processes share."""
