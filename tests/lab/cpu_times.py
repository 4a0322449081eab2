"""Gives each host of a lab CPU times of its own, as LXCFS does. Otherwise, all hosts report the whole machine's."""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.lab import Lab

_UPDATE_S = 0.1
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


@contextmanager
def separate_cpu_times(lab: Lab, folder: Path) -> Iterator[None]:
    """Cover /proc/stat on each host with a file in `folder`, whose first line follows the host's cgroup."""
    unified = next(root for root in (Path("/sys/fs/cgroup/unified"), Path("/sys/fs/cgroup")) if root.exists())
    files = {folder / f"{host.name}.stat": unified / lab.place.prefix / host.name / "cpu.stat" for host in lab.hosts}
    other_lines, stopped = Path("/proc/stat").read_text().partition("\n")[2], threading.Event()

    def update() -> None:
        while not stopped.wait(_UPDATE_S):
            for file, cgroup in files.items():
                # The line's length is constant, so it is overwritten in place, and no reader finds an empty file.
                with file.open("r+") as opened:
                    opened.write(_format_times(cgroup))

    for host, (file, cgroup) in zip(lab.hosts, files.items(), strict=True):
        file.write_text(_format_times(cgroup) + other_lines)
        host.exec("mount", "--bind", str(file), "/proc/stat")
    thread = threading.Thread(target=update)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def _format_times(cgroup: Path) -> str:
    """Return the line `cpu` of /proc/stat, in which the time that the cgroup did not use is idle."""
    busy_s = int(dict(line.split() for line in cgroup.read_text().splitlines())["usage_usec"]) / 1e6
    idle_s = time.monotonic() * (os.cpu_count() or 1) - busy_s
    return f"cpu  {int(busy_s * _TICKS_PER_S):15} 0 0 {int(idle_s * _TICKS_PER_S):15} 0 0 0 0 0 0\n"
