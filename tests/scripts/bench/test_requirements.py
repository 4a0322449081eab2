"""A benchmark that lacks its peer says so in a line."""

import re
import sys
from pathlib import Path

import pytest

from tests.support import forked

ROOT = Path(__file__).parents[3]
WITHOUT_PEERS = {
    *("catch_up", "learners", "placing", "scheduler", "stack_deploy", "standby", "state_maps", "tenants"),
    *("small_restore", "time_to_serve", "write_cpu", "write_rate"),
    # Other benchmarks start these.
    *("bare_endpoint", "http_load", "member", "timed_daemon"),
}
"""They need no program beside Python and git."""
ARGUMENTS = {"idle": ["--runtime", "docker"]}
BENCHMARKS = {
    path.stem for path in (ROOT / "scripts/bench").glob("*.py") if '__name__ == "__main__"' in path.read_text()
}


def test_the_exempted_benchmarks_exist() -> None:
    assert WITHOUT_PEERS | ARGUMENTS.keys() <= BENCHMARKS


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(BENCHMARKS - WITHOUT_PEERS))
def test_a_benchmark_with_missing_tools_explains_how_to_get_them(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(ROOT)
    command = [sys.executable, "-m", f"scripts.bench.{name}", *ARGUMENTS.get(name, ())]
    done = forked.run_text(command, {"PATH": str(tmp_path)}, timeout_s=100)
    assert (done.returncode, done.stdout) == (1, "")
    assert re.fullmatch(r".*(apt-get install|scripts/test --full).*\n", done.stderr), done.stderr
