"""A run measures its tests, the record is updated from the measurements, and a later run resumes from them."""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import msgspec
import pytest

from scripts.gate.steps import DURATIONS_VARIABLE, RESULT_FILE, Result
from tests.support.duration_recorder import list_unrecorded, update_record
from tests.support.durations import STEPS, Duration, read_record, write_record
from tests.support.measurements import (
    ENGINE_VARIABLE,
    VARIABLE,
    Measurement,
    list_unfinished_files,
    read_measurements,
)

ROOT = Path(__file__).parents[2]
CPU_S = 0.3
SPIN = f"import time\nwhile time.process_time() < {CPU_S}: pass\n"
COMPUTE = f"{SPIN}print(flush=True)\ninput()"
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
    "tests/api/test_fails.py": "def test_first(): pass\ndef test(): assert os.path.exists(__file__ + '.fixed')",
    # Nobody waits for this process, as for a daemon's shims, or for the hosts of a lab.
    "tests/e2e/test_orphan.py": f"""
def test(): subprocess.run(["setsid", "--fork", sys.executable, "-c", {SPIN!r}], stdout=-1)
""",
    "tests/e2e/test_long.py": "@pytest.mark.soak\ndef test(): pass",
}
ENGINE = (
    f"import subprocess, sys\ninput()\nsubprocess.run([sys.executable, '-c', {SPIN!r}])\nprint(flush=True)\ninput()"
)
ENGINE_USER = """
@pytest.fixture
def engine(request):
    request.node.add_marker("docker")
def test(engine):
    os.write(int(os.environ["REQUESTS"]), b"\\n")
    os.read(int(os.environ["RESPONSES"]), 1)
"""


def write_tests(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"import os, pytest, subprocess, sys, time\n{text}\n")


def run_tests(root: Path, *options: str, pass_fds: tuple[int, ...] = ()) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={root}", str(root), "--tier=full"]
    environment = os.environ | {VARIABLE: str(root / "measured")}
    return subprocess.run(
        [*command, *options], cwd=ROOT, env=environment, capture_output=True, text=True, pass_fds=pass_fds
    )


def write_measurements(path: Path, *measurements: Measurement) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.Encoder().encode_lines(measurements))


@pytest.mark.needs("root")
@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_run_records_the_cpu_time_of_all_that_its_tests_start(tmp_path: Path, workers: str) -> None:
    write_tests(tmp_path, {**FILES, "tests/api/test_deleted.py": ""})
    before = {"unit": dict.fromkeys(("tests/api/test_fails.py", "tests/api/test_deleted.py"), Duration(7.0))}
    write_record(tmp_path, before)
    (tmp_path / "tests/api/test_deleted.py").unlink()
    done = run_tests(tmp_path, "-n", workers)
    assert "1 failed, 7 passed" in done.stdout, done.stdout + done.stderr
    assert read_record(tmp_path) == before
    assert list_unrecorded(tmp_path, tmp_path / "measured") == ["tests/api/test_tiers.py", "tests/e2e/test_orphan.py"]

    update_record(tmp_path, tmp_path / "measured")
    unit, real = ({Path(file).stem: each for file, each in read_record(tmp_path)[t].items()} for t in ("unit", "real"))
    assert unit.keys() == {"test_waits", "test_child", "test_server", "test_tiers", "test_fails"}
    assert unit["test_fails"] == Duration(7.0)
    assert unit["test_waits"].cpu_s < CPU_S < unit["test_waits"].elapsed_s
    assert min(unit["test_child"].cpu_s, unit["test_server"].cpu_s, real["test_orphan"].cpu_s) >= CPU_S - 0.05
    assert real.keys() == {"test_tiers", "test_orphan", "test_long"}
    assert real["test_long"] == Duration()
    assert list_unrecorded(tmp_path, tmp_path / "measured") == []


@pytest.mark.needs("root")
def test_the_shared_engine_counts_for_the_test_that_uses_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_tests(tmp_path, {"tests/e2e/test_engine.py": ENGINE_USER})
    write_record(tmp_path, {})
    with subprocess.Popen([sys.executable, "-c", ENGINE], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
        assert engine.stdin
        assert engine.stdout
        requests, responses = engine.stdin.fileno(), engine.stdout.fileno()
        for name, number in ((ENGINE_VARIABLE, engine.pid), ("REQUESTS", requests), ("RESPONSES", responses)):
            monkeypatch.setenv(name, str(number))
        done = run_tests(tmp_path, pass_fds=(requests, responses))
        engine.kill()
    assert done.returncode == 0, done.stdout + done.stderr
    (measurement,) = read_measurements(tmp_path / "measured")
    assert measurement.duration.cpu_s >= CPU_S - 0.05


@pytest.mark.needs("root")
def test_a_resumed_run_has_only_the_files_that_have_not_passed(tmp_path: Path) -> None:
    write_tests(tmp_path, {name: FILES[name] for name in ("tests/api/test_tiers.py", "tests/api/test_fails.py")})
    write_record(tmp_path, {})
    first = run_tests(tmp_path, "--resume", "--early-failures")
    assert "1 failed, 3 passed" in first.stdout, first.stdout + first.stderr
    assert "AssertionError" in first.stdout.partition("= FAILURES =")[0]
    (tmp_path / "tests/api/test_fails.py.fixed").touch()
    second = run_tests(tmp_path, "--resume", "-n", "1")
    assert "= 2 passed" in second.stdout, second.stdout + second.stderr
    third = run_tests(tmp_path, "--resume")
    assert third.returncode == 0, third.stdout + third.stderr
    assert "= 4 deselected" in third.stdout


def test_a_file_is_unfinished_until_the_newest_run_of_each_test_has_passed(tmp_path: Path) -> None:
    def measure(test: str, *, passed: bool = True) -> Measurement:
        return Measurement(test, "real", Duration(), passed)

    write_measurements(tmp_path / "1.jsonl", measure("a::1"), measure("b::1", passed=False), measure("c::1"))
    write_measurements(tmp_path / "2.jsonl", measure("a::1", passed=False), measure("b::1"))
    with (tmp_path / "2.jsonl").open("a") as killed_run:
        killed_run.write('{"test":"c::2","ti')
    assert list_unfinished_files(["a::1", "b::1", "c::1", "c::2"], read_measurements(tmp_path)) == {"a", "c"}


def test_a_step_is_recorded_without_the_cpu_time_of_its_tests(tmp_path: Path) -> None:
    write_tests(tmp_path, {"tests/e2e/test_a.py": ""})
    write_record(tmp_path, {STEPS: {"bare": Duration(5, 5)}})
    for result in (Result("real", "passed", 0, 50, 30), Result("bare", "failed", 0, 1, 1)):
        folder = tmp_path / "measured" / result.name
        write_measurements(folder / "1.jsonl", Measurement("tests/e2e/test_a.py::test", "real", Duration(40, 22)))
        (folder / RESULT_FILE).write_text(json.dumps(asdict(result)))
    update_record(tmp_path, tmp_path / "measured")
    assert read_record(tmp_path) == {
        STEPS: {"bare": Duration(5, 5), "real": Duration(50, 8)},
        "real": {"tests/e2e/test_a.py": Duration(40, 22)},
    }
    assert DURATIONS_VARIABLE == VARIABLE, "the steps must pass their folders to the tests"
