"""Soaks run seldom, so a change of a fixture could break one unnoticed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.tidy.sources import read_texts


@pytest.mark.slow
def test_the_fixtures_of_all_long_tests_exist_and_have_fitting_scopes() -> None:
    # Collecting the other files would take most of the time.
    files = [name for name, text in read_texts("tests") if "/test_" in name and re.search("soak|virtual", text)]
    options = ["-p", "tests.support.one_case", "-m", "soak or virtual", "--setup-plan", "--tb=short"]
    command = [sys.executable, "-m", "pytest", *options, *files]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout.partition("= ERRORS =")[2] or done.stdout[-2000:] + done.stderr
