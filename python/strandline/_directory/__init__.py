"""Persistent data directories: sharing one broker, and warning before retention deletes records."""
