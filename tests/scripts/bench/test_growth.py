"""The benchmark of growth, and that the other benchmarks can start."""

import subprocess
import sys
from pathlib import Path

import pytest

from scripts.bench.growth import format_table
from scripts.bench.growth_kinds import KINDS

ROOT = Path(__file__).resolve().parents[3]
WITH_OPTIONS = [
    path
    for path in sorted((ROOT / "scripts/bench").glob("*.py"))
    if any(sign in path.read_text() for sign in ("ArgumentParser(", "@click.command("))
]


def run(*arguments: str) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_ratio_is_the_median_of_the_rounds_and_none_for_zero() -> None:
    small, large = {"ms": [1.0, 2.0, 10.0], "dead": [0.0]}, {"ms": [3.0, 2.0, 40.0], "dead": [1.0]}
    _, times, dead = format_table("apps", (1000, 10_000), small, large).splitlines()
    assert times.split() == ["ms", "2.00", "3.00", "3.00", "2.00", "to", "40.00"]
    assert dead.split()[:4] == ["dead", "0.00", "1.00", "-"]


@pytest.mark.soak
@pytest.mark.parametrize("kind", [pytest.param(k, marks=[pytest.mark.haproxy] * KINDS[k].routed) for k in KINDS])
def test_each_kind_is_measured(kind: str) -> None:
    lines = run("-m", "scripts.bench.growth", kind, "--size", "1", "--rounds", "1").splitlines()
    (write,) = (line for line in lines if line.startswith(f"{KINDS[kind].write}, ms  "))
    assert all(float(figure) > 0 for figure in write.split()[-6:-3])


@pytest.mark.soak
@pytest.mark.parametrize("path", WITH_OPTIONS, ids=lambda path: path.stem)
def test_each_benchmark_finds_its_imports(path: Path) -> None:
    """Some files of the folder have the names of packages, which they hide from a script that forgets this."""
    wrapper = path.with_suffix("")
    is_script = "sys.path" in path.read_text() or (wrapper.exists() and " -P " not in wrapper.read_text())
    start = [str(path)] if is_script else ["-m", f"scripts.bench.{path.stem}"]
    assert "usage:" in run(*start, "--help").lower()
