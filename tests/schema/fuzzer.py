"""Runs schemathesis, and decides which responses it accepts."""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.cluster import clean_environment

NEED_DOCKER = ("POST /images/build", "POST /images/check-login", "POST /security/scan")
"""The operations that return 503 on the process engine. From any other, a 503 of a healthy cluster is a failure."""
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
)
REQUEST_TIMEOUT_S = 20
CONFIG = f"""
checks.not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx"]

[[operations]]
include-name = {json.dumps(NEED_DOCKER)}
checks.not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx", 503]
"""
PROGRAM = os.environ.get("HIVEMIND_SCHEMATHESIS", "")
needs_schemathesis = pytest.mark.skipif(not PROGRAM, reason="run by scripts/schema_fuzz, which installs schemathesis")


def run_fuzzer(url: str, *options: str, folder: Path, known: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    """Test the API whose OpenAPI document is at `url`. `known` names existing objects, by path variable."""
    argv = [
        *(PROGRAM, "run", url, *options),
        *("--checks", ",".join(CHECKS)),
        *("--request-timeout", str(REQUEST_TIMEOUT_S)),
        *("--phases", "examples,coverage,fuzzing"),
        *("--continue-on-failure", "--no-color"),
    ]
    (folder / "schemathesis.toml").write_text(CONFIG)
    hooks = {"SCHEMATHESIS_HOOKS": "hooks", "PYTHONPATH": str(Path(__file__).parent)}
    hooks["HIVEMIND_SCHEMA_VALUES"] = json.dumps(known)
    return subprocess.run(argv, env={**clean_environment(), **hooks}, cwd=folder, capture_output=True, text=True)
