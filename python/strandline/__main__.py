"""Entry point for the ``strandline`` command and ``python -m strandline``."""

import signal
import sys

from strandline import _strandline


def main() -> int:
    """Run the command line in ``sys.argv`` and return its exit code."""
    arguments = sys.argv[1:]
    if arguments[:1] == ["demo"]:
        # The demo is written in Python, like a user's program.
        from strandline import demo

        return demo.main(arguments[1:])
    if arguments[:1] == ["run"]:
        from strandline._jobs import service

        return service.main(arguments[1:])
    # Python's SIGINT handler only sets a flag that is checked after the Rust code returns, so Ctrl-C would do nothing.
    # The default handler terminates the process. Commands that must clean up on Ctrl-C install their own handler.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    return _strandline.main(["strandline", *arguments])


if __name__ == "__main__":
    sys.exit(main())
