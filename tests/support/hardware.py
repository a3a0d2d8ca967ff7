"""Simulates a hung, slow or failing disk, or a skewed clock in a broker process, using an LD_PRELOAD library."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

SOURCE = """
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static int has(const char *fault) {
    char path[4096];
    snprintf(path, sizeof path, FOLDER "/%s-%d", fault, getpid());
    return access(path, F_OK) == 0;
}
static void hang(void) { while (has("hung")) usleep(50000); }
static int flush(long call, int file) {
    hang();
    if (has("slow")) sleep(2);
    if (has("failing")) { errno = EIO; return -1; }
    return syscall(call, file);
}
int fsync(int file) { return flush(SYS_fsync, file); }
int fdatasync(int file) { return flush(SYS_fdatasync, file); }
int open64(const char *path, int flags, int mode) {
    if (flags & O_CREAT) hang();
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += 5 * 3600 * (has("ahead") - has("behind"));
    return result;
}
"""
SHIFTED_CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += SECONDS;
    return result;
}
"""


def _compile(source: str, definition: str, library: Path) -> Path:
    """Compile a shared library with `cc`, which is always available because Rust needs it for linking."""
    command = ["cc", "-shared", "-fPIC", f"-D{definition}", "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=source, text=True, check=True)
    return library


def shifted_clock(directory: Path, seconds: int) -> Path:
    """Build an LD_PRELOAD library that advances the wall clock of a process and its children by `seconds`."""
    return _compile(SHIFTED_CLOCK, f"SECONDS={seconds}", directory / "clock.so")


class FaultyHardware:
    """Injects faults into processes that were started with `library` in LD_PRELOAD."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.library = _compile(SOURCE, f'FOLDER="{directory}"', directory / "hardware.so")

    @contextmanager
    def fault(self, name: Literal["hung", "slow", "failing", "ahead", "behind"], pid: int | None) -> Iterator[None]:
        """Hang a process's disk, delay its fsyncs by 2 s or fail them, or shift its clock by 5 h, during a block."""
        assert pid is not None
        switch = self.directory / f"{name}-{pid}"
        switch.touch()
        try:
            yield
        finally:
            switch.unlink()
