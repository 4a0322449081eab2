"""A run measures its test files, and the record is updated from the measurements."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.duration_recorder import VARIABLE, update_record
from tests.support.durations import Duration, read_record, write_record

ROOT = Path(__file__).parents[2]
CPU_S = 0.3
COMPUTE = f"import time\nwhile time.process_time() < {CPU_S}: pass\nprint(flush=True)\ninput()"
FILES = {
    "tests/api/test_waits.py": f"def test():\n    time.sleep({2 * CPU_S})\n    assert {VARIABLE!r} not in os.environ",
    "tests/api/test_child.py": f"def test():\n    subprocess.run([sys.executable, '-c', {COMPUTE!r}], input=b'\\n')",
    "tests/api/test_server.py": f"""
@pytest.fixture(scope="session")
def server():
    with subprocess.Popen([sys.executable, "-c", {COMPUTE!r}], stdin=-1, stdout=-1) as process:
        yield process.stdout.readline()
def test(server): pass
""",
    "tests/api/test_tiers.py": "def test(): pass\n@pytest.mark.needs('sh')\ndef test_program(): pass",
    "tests/api/test_fails.py": "def test(): assert False",
    "tests/e2e/test_real.py": "def test(): pass",
    "tests/e2e/test_long.py": "@pytest.mark.soak\ndef test(): pass",
}


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_run_records_cpu_time_only_for_in_process_tests(tmp_path: Path, workers: str) -> None:
    for name, text in {**FILES, "tests/api/test_deleted.py": ""}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"import os, pytest, subprocess, sys, time\n{text}\n")
    before = {"unit": dict.fromkeys(("tests/api/test_fails.py", "tests/api/test_deleted.py"), Duration(7.0))}
    write_record(tmp_path, before)
    (tmp_path / "tests/api/test_deleted.py").unlink()
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={tmp_path}", str(tmp_path)]
    environment = os.environ | {VARIABLE: str(tmp_path / "measured")}
    done = subprocess.run(
        [*command, "--tier=full", "-n", workers], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    assert "1 failed, 6 passed" in done.stdout, done.stdout + done.stderr
    assert read_record(tmp_path) == before

    update_record(tmp_path, tmp_path / "measured")
    unit, rest = ({Path(file).stem: each for file, each in read_record(tmp_path)[t].items()} for t in ("unit", "rest"))
    assert unit.keys() == {"test_waits", "test_child", "test_server", "test_tiers", "test_fails"}
    assert unit["test_fails"] == Duration(7.0)
    cpu_s = {name: each.cpu_s for name, each in unit.items() if each.cpu_s is not None}
    assert cpu_s["test_waits"] < CPU_S < unit["test_waits"].elapsed_s
    # The kernel rounds each of a process's times down to 10 ms.
    assert min(cpu_s["test_child"], cpu_s["test_server"]) >= CPU_S - 0.05
    assert {name: each.cpu_s for name, each in rest.items()} == dict.fromkeys(("test_tiers", "test_real", "test_long"))
    assert rest["test_long"].elapsed_s == 0
