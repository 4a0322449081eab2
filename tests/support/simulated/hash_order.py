"""A plugin for pytest that gives its workers one order of hashes, so that a seed means the same run in each of them.

Python fixes that order when it starts, so `scripts/test` also sets ``PYTHONHASHSEED=0`` for a run without workers.
"""

import os

import pytest

_VARIABLE = "PYTHONHASHSEED"


def pytest_configure(config: pytest.Config) -> None:
    if getattr(config.option, "numprocesses", None) and not hasattr(config, "workerinput"):
        os.environ.setdefault(_VARIABLE, "0")
    else:
        # Real daemons must keep different orders, which reveal replicas whose state depends on one.
        os.environ.pop(_VARIABLE, None)
