"""Tests that rows that a release can store are encoded exactly as in that release, although their structs have new
fields.
"""

import enum
import random
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Struct, field

from consensus.log.struct_fields import find_struct_types
from consensus.replica.fingerprint import encode_row
from consensus.replica.row_encoding import encode_with_stable_headers
from tests.support.released import import_released

_LIKE_A_HEADER = b"\xde\x00\x01"
_LEAVES: Mapping[Any, list[Any]] = {
    str: ["", "a", "Grüße"],
    int: [0, 7, int.from_bytes(_LIKE_A_HEADER)],
    float: [0.0, 1.5],
    bool: [False, True],
    bytes: [b"", _LIKE_A_HEADER],
    types.NoneType: [None],
    msgspec.UnsetType: [msgspec.UNSET],
    Any: [None, "a", {"a": [1]}],
}
RENAMED = {
    "consensus.model.address": "consensus.model.floating_address",
    "consensus.model.adoption": "consensus.model.compose_adoption",
    "consensus.model.copy_record": "consensus.model.volume_copies",
    "consensus.model.findings": "consensus.model.container_findings",
    "consensus.model.hook": "consensus.model.deployment_hook",
    "consensus.model.move": "consensus.model.replica_move",
    "consensus.model.network": "consensus.model.overlay_network",
    "consensus.model.origin": "consensus.model.request_origin",
    "consensus.model.reboot": "consensus.model.rolling_reboot",
    "consensus.model.resources": "consensus.model.container_resources",
    "consensus.model.restart": "consensus.model.restart_policy",
    "consensus.model.run": "consensus.model.job_run",
    "consensus.model.stack_contents": "consensus.model.stack_backup_contents",
    "consensus.model.strategy": "consensus.model.update_strategy",
    "consensus.model.update_snapshot": "consensus.model.pre_update_snapshot",
    "consensus.model.upgrade": "consensus.model.feature_level_upgrade",
    "consensus.model.wait": "consensus.model.task_wait_reasons",
    "consensus.model.volume_copy": "consensus.model.volume_copies",
    "PoolReport": "StoragePoolReport",
    "PipelineOwner": "Person",
    "RunState": "PipelineRunStatus",
    "RunStatus": "JobRunStatus",
    "consensus.model.backup_policy.StateUploads": "ClusterStateUploadStatus",
    "consensus.model.clone.RestoreTests": "StackRestoreTestState",
    "consensus.model.cloud_machine.MachineStage": "MachineJoinStage",
    "consensus.model.copy_record.FailoverBase": "FailoverBaseline",
    "consensus.model.database.FirstStart": "PostUpgradeStartInfo",
    "consensus.model.deployment.Share": "RevisionReplicaCount",
    "consensus.model.devices.Holding": "DeviceAllocation",
    "consensus.model.operation.Activity": "OperationStage",
    "consensus.model.operation.Step": "OperationStep",
    "consensus.model.pipeline_run.Deployed": "DeployedImage",
    "consensus.model.pipeline_run.ReachedStep": "StartedStep",
    "consensus.model.reboot.RebootStep": "NodeRebootProgress",
    "consensus.model.volume_group.InSync": "InSyncMirrors",
}
"""Today's names of released modules and types."""
MOVED = {"Person": "consensus.model.ownership"}
"""The modules of types that have left theirs."""
NEVER_EMPTY = {("SavedData", "versions")}
"""Fields whose struct rejects an empty value."""
list_fields = cache(msgspec.structs.fields)


@dataclass
class Release:
    """The types of the rows that are part of the fingerprint, by table, and the function that encodes them."""

    rows: dict[str, type[Struct]]
    outcomes: tuple[type[Struct], ...]
    encode_row: Callable[[str, Any, Struct], bytes]

    def __repr__(self) -> str:
        return "the release"


@pytest.fixture(scope="module")
def release(released_consensus: Path) -> Release:
    with import_released(released_consensus, "consensus"):
        snapshot = import_module("consensus.replica.snapshot")
        rows = {table: snapshot._ROW_TYPES[table] for table in sorted(snapshot._FINGERPRINTED)}
        rows["specs"] = snapshot.AppSpec
        outcomes = typing.get_args(snapshot.AnyOutcome)
        # Annotations are resolved by the names of modules, so that must happen while these are the release's.
        assert len(set(walk_structs(*rows.values(), *outcomes))) > len(rows)
        modules = {name: module for name, module in sys.modules.items() if name.partition(".")[0] == "consensus"}

    def encode_as_released(table: str, key: Any, row: Struct) -> bytes:
        # The release's encoder resolves annotations too, when it first meets a type.
        with patch.dict(sys.modules, modules):
            return snapshot.encode_row(table, key, row)

    return Release(rows, outcomes, encode_as_released)


def walk_structs(*kinds: type[Struct]) -> Iterator[type[Struct]]:
    seen, waiting = set(kinds), list(kinds)
    while waiting:
        yield (kind := waiting.pop())
        new = {inner for each in list_fields(kind) for inner in find_struct_types(each.type)} - seen
        seen |= new
        waiting += new


def make_released_and_current_value(kind: Any, rng: random.Random) -> tuple[Any, Any]:
    """Return a random value of a type of the release, and the same value made of today's structs."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Annotated:
        return make_released_and_current_value(arguments[0], rng)
    if origin in (typing.Union, types.UnionType):
        return make_released_and_current_value(rng.choice(arguments), rng)
    if origin in (dict, Mapping):
        items = [
            (make_released_and_current_value(arguments[0], rng)[0], make_released_and_current_value(arguments[1], rng))
            for _ in range(rng.randrange(3))
        ]
        return {key: old for key, (old, _) in items}, {key: new for key, (_, new) in items}
    if origin is not None and origin is not typing.Literal:
        is_fixed = origin is tuple and ... not in arguments
        pairs = [
            make_released_and_current_value(each, rng)
            for each in (arguments if is_fixed else arguments[:1] * rng.randrange(3))
        ]
        collect = origin if origin in (tuple, frozenset) else list
        return collect(old for old, _ in pairs), collect(new for _, new in pairs)
    if isinstance(kind, type) and issubclass(kind, Struct):
        share = rng.choice((0.0, 0.3, 0.3, 1.0))
        chosen = [each for each in list_fields(kind) if each.required or rng.random() < share]
        values = {each.name: make_released_and_current_value(each.type, rng) for each in chosen}
        for each in chosen:
            while (kind.__name__, each.name) in NEVER_EMPTY and not values[each.name][0]:
                values[each.name] = make_released_and_current_value(each.type, rng)
        olds, news = ({name: pair[side] for name, pair in values.items()} for side in (0, 1))
        return kind(**olds), find_current_type(kind)(**news)
    if isinstance(kind, enum.EnumType):
        member = rng.choice(list(kind))
        return member, find_current_type(kind)(member.value)
    value = rng.choice(arguments or _LEAVES[kind])
    return value, value


def find_current_type(kind: type) -> Any:
    module, name = (RENAMED.get(each, each) for each in (kind.__module__, kind.__name__))
    name = RENAMED.get(f"{kind.__module__}.{kind.__name__}", name)
    return getattr(import_module(MOVED.get(name, module)), name)


@pytest.mark.slow
@given(seed=st.integers(0, 2**32))
@settings(max_examples=60)
def test_rows_and_outcomes_are_encoded_as_in_the_released_version(release: Release, seed: int):
    rng = random.Random(seed)
    for table, kind in release.rows.items():
        old, new = make_released_and_current_value(kind, rng)
        assert encode_row(table, ("web", 1), new) == release.encode_row(table, ("web", 1), old), new
    for kind in release.outcomes:
        old, new = make_released_and_current_value(kind, rng)
        assert encode_with_stable_headers((b"", new)) == msgspec.msgpack.encode((b"", old)), new


def define_holder(width: int, *, tag: bool) -> tuple[type[Struct], type[Struct]]:
    """Return a struct of `width` numbers, and a struct that holds it in every way."""
    options = {"frozen": True, "omit_defaults": True}
    inner = msgspec.defstruct("Inner", [(f"f{i}", int, 0) for i in range(width)], tag=tag, **options)
    ways = [
        ("one", inner, inner()),
        ("maybe", inner | None, None),
        ("row", tuple[inner, ...], ()),
        ("by_name", dict[str, list[inner]], field(default_factory=dict)),
    ]
    return inner, msgspec.defstruct("Holder", ways, **options)


@pytest.mark.parametrize("tag", [False, True])
@given(
    numbers=st.dictionaries(st.integers(0, 13).map("f{}".format), st.integers(0, 2**24)),
    ways=st.sets(st.sampled_from(["one", "maybe", "row", "by_name"])),
    width=st.integers(15, 20),
)
@settings(max_examples=40)
def test_adding_a_field_to_a_struct_does_not_change_its_encoding(
    tag: bool, numbers: dict[str, int], ways: set[str], width: int
):
    def make(width: int) -> Struct:
        inner, holder = define_holder(width, tag=tag)
        value = inner(**numbers)
        held = {"one": value, "maybe": value, "row": (value, value), "by_name": {"a": [value]}}
        return holder(**{way: held[way] for way in ways})

    assert encode_with_stable_headers(make(width)) == msgspec.msgpack.encode(make(14))


@pytest.mark.parametrize("count", [15, 16, 17])
def test_a_row_with_many_fields_round_trips(count: int):
    inner, holder = define_holder(17, tag=False)
    row = holder(one=inner(*range(1, count + 1)))
    assert msgspec.msgpack.decode(encode_with_stable_headers(row), type=holder) == row
    assert isinstance(row.one, inner), "the row itself is unchanged"
