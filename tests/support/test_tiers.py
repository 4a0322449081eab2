"""Which tests a run selects, and which skips fail it."""

import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support import default_run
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
@pytest.mark.parametrize("case", [pytest.param("a", marks=pytest.mark.soak), "b", "c", "d"])
def test_cases(case): pass
"""


def list_collected(
    run: str, source: pytest.Config.ArgsSource = pytest.Config.ArgsSource.TESTPATHS, **options: str
) -> set[str]:
    options["--tier"] = run
    config: Any = SimpleNamespace(
        getoption=options.get, args_source=source, ArgsSource=pytest.Config.ArgsSource, workerinput={}
    )
    is_ignored = Tiers(config, {}).pytest_ignore_collect
    return {file for file in list_test_files(ROOT) if not any(map(is_ignored, (ROOT / file, (ROOT / file).parent)))}


def test_the_default_run_and_the_other_unit_tests_have_each_file_once() -> None:
    default, others, unit = map(list_collected, ("default", "other-unit", "unit"))
    assert (default, others) == (set(default_run.FILES), unit - default)
    assert unit == {file for file in list_test_files(ROOT) if not is_real(file)}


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
def test_each_case_of_a_repeated_test_is_in_one_tier(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_repeated.py").write_text(REPEATED)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={tmp_path}", str(tmp_path)]
    for tier, expected in (("full", ["b", "c"]), ("soak", ["a", "d"])):
        options = ["--collect-only", "-q", "-o", "markers=soak\nsoak_after", "--tier", tier]
        done = subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True)
        assert re.findall(r"test_cases\[(.)\]", done.stdout) == expected, done.stdout + done.stderr
