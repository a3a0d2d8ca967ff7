"""Python's objects and frames on their way into records."""
