"""Nodes of this version understand the peer messages of each release, and compute the same fingerprints."""

import inspect
import sys
from types import ModuleType

import pytest

from hivemind.cloud import gateway
from hivemind.peer import messages as channel_messages
from runtime.network import dial
from tests.stored import FULLY_RECORDED, NEWEST, fingerprint_texts, name_folder, peer_messages, read_record

pytestmark = pytest.mark.slow
each_release = pytest.mark.parametrize("release", FULLY_RECORDED, ids=name_folder)
HARMLESS_TEXTS = {
    # The same text is now composed of two parts.
    ("consensus.queries.owners.find_owner_fault", "its owner {} lacks permission {}{}"),
    # The same texts are now composed from the arguments of their commands.
    (
        "consensus.queries.network.unserved_domains.explain_unserved_domain",
        "`hivemind domain add {} {} -n {} --save` serves it from {}",
    ),
    (
        "consensus.queries.network.unserved_domains.explain_unserved_domain",
        "`hivemind domain rm {} {} -n {}` removes it",
    ),
    ("consensus.queries.network.unserved_domains.suggest_deploy_command", "`hivemind catalog install {} --name {}`"),
    ("consensus.queries.network.unserved_domains.suggest_deploy_command", "`hivemind pipeline trigger {} -n {}`"),
    (
        "consensus.queries.network.unserved_domains.suggest_deploy_command",
        "`hivemind stack deploy {}` in the project's directory",
    ),
    # Only the leader composes this text now. `is_rollout_of_secret` still recognises it in old deployments.
    ("consensus.queries.apps.secret_and_config_rollouts._describe_new_version", "{} {} has version {}"),
    # Advice to a contributor whose new row type has no table. All released row types have one.
    (
        "consensus.store.tables.get_row_table",
        "State (consensus/store/state.py) has no table of {}: add a field with a Table",
    ),
    # A part of a regular expression in 0.5.0. Later releases parse escapes in character classes, and that must stay.
    ("consensus.model.path_patterns._translate", "[{}]"),
}
"""Released strings that are gone, but appear in no row or outcome in that form."""


def read_sets(release, recorder):
    return {label: set(items) for label, items in read_record(release / recorder.FILE).items()}


def edit(source, old, new):
    assert old in source
    return source.replace(old, new)


@pytest.fixture(scope="module")
def messages():
    return peer_messages.describe_messages()


@pytest.fixture(scope="module")
def sources():
    return fingerprint_texts.read_sources()


def list_changed_texts(release, sources):
    changes = fingerprint_texts.list_changes(
        read_sets(release, fingerprint_texts), fingerprint_texts.list_texts(sources)
    )
    return sorted(set(changes) - HARMLESS_TEXTS)


@each_release
def test_the_peer_messages_of_a_release_are_unchanged(release, messages):
    """Keep the encoding with `tag=` or `field(name=…)`. A new field needs a default, and comes last in an array."""
    assert peer_messages.list_changes(read_sets(release, peer_messages), messages) == []


@each_release
def test_the_fingerprint_texts_of_a_release_are_unchanged(release, sources):
    """New wording needs a feature level: see consensus/apply/message_wording.py."""
    assert list_changed_texts(release, sources) == []


@pytest.mark.parametrize(
    ("module", "old", "new", "is_breaking"),
    [
        ("queries.nodes.leave_checks", "no other could run", "no other node could run", True),
        ("outcomes", "!r}", "}", True),
        ("replica.state_machine", "was answered before", "is a duplicate", True),
        ("model.floating_address", "expected ", "wanted ", True),
        ("model.volume_group", "expected ", "wanted ", True),
        ("queries.security.owner_authorization", "_explain_missing_permission", "_describe_missing_permission", False),
        ("outcomes", "\nclass Done(", "\nADDED = 'a new text'\nclass Done(", False),
    ],
)
def test_only_breaking_edits_of_texts_are_reported(sources, module, old, new, is_breaking):
    name = f"consensus.{module}"
    assert bool(list_changed_texts(NEWEST, sources | {name: edit(sources[name], old, new)})) == is_breaking


@pytest.mark.parametrize(
    ("module", "old", "new", "is_breaking"),
    [
        (gateway, "_Rehearse", "_DryRun", True),
        (gateway, '"cloud.ask"', '"cloud.call"', True),
        (gateway, '"away"', '"unreachable"', True),
        (gateway, "instance_id", "machine_id", True),
        (gateway, "    instance_id: str\n", "    instance_id: int\n", True),
        (gateway, '"stop"', '"halt"', True),
        (gateway, "    spec: MachineSpec\n", "    spec: MachineSpec\n    added: int\n", True),
        (gateway, "    spec: MachineSpec\n", "    spec: MachineSpec\n    added: int = 0\n", False),
        (channel_messages, "tag=7", "tag=70", True),
        (channel_messages, "    code: str\n    message: str\n", "    message: str\n    code: str\n", True),
        (channel_messages, "Message", "Frame", False),
        (dial, '"container_port"', '"port"', True),
    ],
)
def test_only_breaking_edits_of_messages_are_reported(monkeypatch, module, old, new, is_breaking):
    def describe(source):
        monkeypatch.setitem(sys.modules, "edited", copy := ModuleType("edited"))
        exec(source, vars(copy))
        facts = list(peer_messages.describe_module(source, vars(copy)))
        return {label: {fact for each, fact in facts if each == label} for label in dict(facts)}

    source = inspect.getsource(module)
    assert bool(peer_messages.list_changes(describe(source), describe(edit(source, old, new)))) == is_breaking
