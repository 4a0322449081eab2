"""A lasting condition that needs a person is an alert, and not only a line in one node's log."""

import re
import tomllib
from pathlib import Path

from runtime.supervision.problems import DESCRIPTIONS
from tests.tidy.sources import PACKAGES, read_texts

LOGGED = re.compile(r'log\.(?:warning|error|exception|critical)\(\s*"(\w+)"')
NOTED = re.compile(r'\brecord_problem\(\s*"(\w+)"')


def test_each_warning_becomes_an_alert_or_has_a_reason_not_to() -> None:
    code = "".join(text for _, text in read_texts(*PACKAGES))
    reasons = tomllib.loads(Path(__file__).with_name("logged_problems.toml").read_text())
    classified = {event for events in reasons.values() for event in events.split()}
    assert set(NOTED.findall(code)) == DESCRIPTIONS.keys(), "update DESCRIPTIONS in runtime/supervision/problems.py"
    unclassified = sorted(set(LOGGED.findall(code)) - classified - DESCRIPTIONS.keys())
    assert not unclassified, "call `record_problem` for these, or add them to a list in logged_problems.toml"
