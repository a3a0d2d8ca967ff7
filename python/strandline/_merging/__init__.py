"""Implements `merge(time=...)`. `order` decides which rows come next, and `reader` reads the streams for it."""
