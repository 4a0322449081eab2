"""Measures the CPU time for processing packets, independent of other work on this machine, by sampling with perf(1)."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

_HZ = 997
_SOFTIRQ = ("net_rx_action", "net_tx_action")


def has_perf() -> bool:
    return shutil.which("perf") is not None


def sampled(run: Callable[[Sequence[str]], str], program: str) -> tuple[str, float]:
    """Samples all cores while `run` runs a command, whose line it must begin with the given arguments.

    Returns the output of `run`, and the CPU seconds of `program` and of the kernel's work on packets. The kernel does
    the latter in the time of any process that happens to run.
    """
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder) / "perf.data"
        output = run(["perf", "record", "-q", "-a", "-g", "-e", "cpu-clock", "-F", str(_HZ), "-o", str(data), "--"])
        script = ["perf", "script", "-i", str(data), "-F", "comm,ip,sym"]
        listed = subprocess.run(script, capture_output=True, text=True, check=True).stdout
    return output, sum(counts(listed.split("\n\n"), program)) / _HZ


def counts(samples: Iterable[str], program: str) -> Iterable[bool]:
    """Whether each sample of perf-script(1) belongs to the program or to the kernel's work on packets."""
    for sample in samples:
        head, _, chain = sample.strip().partition("\n")
        yield head.strip().startswith(program) or any(f" {name}" in chain for name in _SOFTIRQ)
