"""Which tests a run selects, and which skips fail it."""

import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support import default_run, static_run
from tests.support.skips import NOT_APPLICABLE
from tests.support.tiers import Tiers, is_real, list_test_files

ROOT = Path(__file__).parents[2]
SKIPS = """
import pytest

@pytest.fixture
def program():
    pytest.skip("no program")

def test_in_body(): pytest.skip("no program")
def test_in_fixture(program): pass
@pytest.mark.skipif(True, reason="no program")
def test_by_marker(): pass
@pytest.mark.xfail(strict=True)
def test_known_fault(): assert False
"""
LISTED = """
import pytest

@pytest.mark.parametrize("reason", ["older versions cancel such a stream", "no haproxy"])
def test_a_grpc_stream_that_the_server_ends_first(reason): pytest.skip(reason)
"""
REPEATED = """
import pytest

@pytest.mark.soak_after(2)
@pytest.mark.parametrize("case", "abcd")
def test_cases(case): pass

@pytest.mark.soak
@pytest.mark.parametrize("case", "ef")
def test_only_soaks(case): pass

@pytest.mark.parametrize("case", [pytest.param("g", marks=pytest.mark.soak), "h"])
def test_soak_first(case): pass

@pytest.mark.virtual
@pytest.mark.parametrize("case", "ij")
def test_virtual(case): pass
"""
MARKED_TWICE = """
import pytest

@pytest.mark.soak_after(1)
@pytest.mark.parametrize("case", ["a", pytest.param("b", marks=pytest.mark.soak)])
def test_cases(case): pass
"""
LONG_GUARANTEE = """
import pytest

pytestmark = [pytest.mark.guarantee, pytest.mark.soak]
def test_failover(): pass
"""


def list_collected(
    run: str, source: pytest.Config.ArgsSource = pytest.Config.ArgsSource.TESTPATHS, **options: str
) -> set[str]:
    options["--tier"] = run
    config: Any = SimpleNamespace(
        getoption=options.get, args_source=source, ArgsSource=pytest.Config.ArgsSource, workerinput={}
    )
    is_ignored = Tiers(config, {}).pytest_ignore_collect
    return {file for file in list_test_files(ROOT) if not any(map(is_ignored, (ROOT / file, *(ROOT / file).parents)))}


def collect(folder: Path, text: str, *options: str) -> subprocess.CompletedProcess[str]:
    (folder / "tests").mkdir()
    (folder / "tests/test_repeated.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={folder}", str(folder)]
    options += ("--collect-only", "-q", "-o", "markers=guarantee\nsoak\nsoak_after\nvirtual")
    return subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True)


def test_the_default_run_and_the_other_unit_tests_have_each_file_once() -> None:
    default, others, unit = map(list_collected, ("default", "other-unit", "unit"))
    assert (default, others) == (set(default_run.FILES), unit - default)
    assert unit == {file for file in list_test_files(ROOT) if not is_real(file)}


def test_the_static_and_the_other_in_process_tests_have_each_file_once() -> None:
    static, others, unit = map(list_collected, ("static", "in-process", "unit"))
    assert others == unit - static
    assert static == {file for file in unit if file.startswith(tuple(static_run.PATHS))}
    assert [path for path in static_run.PATHS if not any(file.startswith(path) for file in static)] == []


def test_a_path_or_a_filter_selects_from_all_unit_tests() -> None:
    with_path = list_collected("default", pytest.Config.ArgsSource.ARGS)
    assert with_path == list_collected("default", keyword="volume") == list_collected("unit")


def test_each_case_that_is_not_applicable_exists() -> None:
    for pattern in NOT_APPLICABLE:
        file, _, name = pattern.partition("::")
        assert f"def {name.rstrip('*')}" in (ROOT / file).read_text()


@pytest.mark.slow
def test_a_skip_fails_with_require_all_unless_it_is_listed(tmp_path: Path) -> None:
    (tmp_path / "tests/runtime/proxy").mkdir(parents=True)
    (tmp_path / "tests/durations.json").write_text("{}")
    (tmp_path / "tests/test_skips.py").write_text(SKIPS)
    (tmp_path / "tests/test_module.py").write_text("import pytest\npytest.importorskip('no_such_library')\n")
    (tmp_path / "tests/runtime/proxy/test_http2.py").write_text(LISTED)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={tmp_path}", str(tmp_path)]
    options = ["--require-all", "--continue-on-collection-errors"]
    done = subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "2 failed, 1 skipped, 1 xfailed, 3 errors" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [("--tier full", "abh"), ("--tier soak", "cdefg"), ("--first-cases", "abehi")],
)
def test_each_case_is_in_one_tier_and_each_function_has_a_first_case(
    tmp_path: Path, options: str, expected: str
) -> None:
    done = collect(tmp_path, REPEATED, *options.split())
    assert re.findall(r"::test_\w+\[(.)\]", done.stdout) == list(expected), done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "error"),
    [
        pytest.param(MARKED_TWICE, "test_cases has both `soak_after` and `soak`", id="two kinds of soak marks"),
        pytest.param(LONG_GUARANTEE, "a guarantee requires a case that is no soak", id="a guarantee in the soaks"),
    ],
)
def test_contradictory_marks_are_refused(tmp_path: Path, text: str, error: str) -> None:
    done = collect(tmp_path, text)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert error in done.stderr
