"""Tests that status messages of older nodes are parsed as in version 0.4.0, and that those of current nodes are not
parsed.
"""

from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.model.container_findings import ABOUT_PORTS, FindingKind
from consensus.model.legacy_messages import (
    parse_deployment_awaits_field,
    read_domain_problems,
    read_machine_failure,
    read_machine_stage,
)
from consensus.model.task import TaskState, TaskStatus
from tests.support.released import import_released, unpack_release

BEGINNINGS = ("nothing listens on ", "keeps crashing: ", "")
PIECES = ("80", "9000-9010", ", ", " and 2 more", " in web-1", " yet", "; it listens on ", "no TCP port", "; other")


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> ModuleType:
    """The module of version 0.4.0, which wrote and read these sentences."""
    folder: Path = unpack_release(tmp_path_factory.mktemp("release"), "6de7d675", "consensus")
    with import_released(folder, "consensus"):
        return import_module("consensus.model.findings")


@pytest.mark.slow
@given(st.sampled_from(BEGINNINGS), st.lists(st.sampled_from(PIECES), max_size=7), st.sampled_from([2, 80, 9005]))
@settings(max_examples=400)
def test_a_status_without_findings_is_interpreted_as_in_the_released_version(released, beginning, pieces, port):
    message = beginning + "".join(pieces)
    status = TaskStatus(state=TaskState.RUNNING, message=message)
    assert status.listens_on_wrong_port is released.is_about_wrong_port(message)
    assert status.keeps_crashing is released.is_about_crashes(message)
    assert status.is_port_closed(port) is released.names_closed_port(message, port)
    assert (status.find(*ABOUT_PORTS) is not None) is released.is_about_ports(message)
    assert (status.find(FindingKind.SLOW_START) is not None) is released.is_about_slow_start(message)


def test_the_fencing_message_of_an_older_node_is_recognised(released):
    assert TaskStatus(message=released.FENCED).find(FindingKind.FENCED)


def test_health_check_output_is_not_parsed_as_a_finding():
    assert not TaskStatus(state=TaskState.RUNNING, message="keeps crashing: the cache", findings=()).keeps_crashing


def test_other_status_messages_of_older_nodes_are_parsed():
    assert read_machine_stage("its installation failed: no pip") == "install_failed"
    assert read_machine_stage("it has joined") == ""
    assert read_machine_failure("it broke. Not deleted yet: it is protected") == "it broke."
    assert parse_deployment_awaits_field("Waiting for promotion: 2 of 2 new replicas ready") == "promotion"
    assert read_domain_problems("port 80 cannot be opened: in use; a.test: no user: x") == {
        "": "port 80 cannot be opened: in use",
        "a.test": "no user: x",
    }
