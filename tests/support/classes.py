"""Builds a class data sharing archive that halves Kafka's JVM startup time: `python -m support.classes`."""

import os
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from .brokers import CLASSES, JARS, start_kafka
from .tools import Tools


def use(directory: Path) -> None:
    """Run a broker and the common tools, recording the classes that each JVM loads."""
    options = "JAVA_TOOL_OPTIONS"
    os.environ[options] = f"-XX:DumpLoadedClassList={directory / 'broker.classes'}"
    broker = start_kafka(directory)
    os.environ[options] = f"-XX:DumpLoadedClassList={directory / 'tools.classes'}"
    tools = Tools(directory)
    server = ("--bootstrap-server", broker.bootstrap)
    tools.java("topics", *server, "--create", "--topic", "t").ok()
    tools.java("console-producer", *server, "--topic", "t", stdin="value\n").ok()
    reader = ("--topic", "t", "--group", "g", "--from-beginning", "--max-messages", "1")
    assert tools.java("console-consumer", *server, *reader).ok().lines == ["value"]
    tools.java("groups", *server, "--describe", "--group", "g").ok()
    tools.java("configs", *server, "--describe", "--topic", "t").ok()
    tools.close()
    broker.stop()
    del os.environ[options]


def main() -> None:
    """Write the archive."""
    CLASSES.parent.mkdir(parents=True, exist_ok=True)
    CLASSES.unlink(missing_ok=True)
    with TemporaryDirectory() as name:
        directory = Path(name)
        use(directory)
        lines = [line for path in directory.glob("*.classes") for line in path.read_text().splitlines()]
        # Each list numbers its classes, so only their names can be merged. Lines with `@` describe lambdas.
        found = {line.split()[0] for line in lines if not line.startswith(("#", "@"))}
        class_list = directory / "every.classes"
        class_list.write_text("\n".join(sorted(found)))
        temporary_archive = CLASSES.with_suffix(f".{os.getpid()}")
        dump = ["-Xshare:dump", f"-XX:SharedClassListFile={class_list}", f"-XX:SharedArchiveFile={temporary_archive}"]
        subprocess.run(["java", "-XX:+UseSerialGC", *dump, "-cp", f"{JARS}/*"], check=True, capture_output=True)
        temporary_archive.replace(CLASSES)


if __name__ == "__main__":
    main()
