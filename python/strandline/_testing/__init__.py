"""The parts of `strandline.testing`."""
