"""Tests that no request field pattern accepts a trailing line break or non-ASCII lookalike characters."""

import re
from typing import Annotated
from urllib.parse import quote

import msgspec
import pytest
from msgspec import inspect

from api.catalog import all_routes
from api.http.body import decode
from api.http.errors import InvalidRequest
from consensus.commands import DeployApp
from consensus.log.feature_levels import LEVEL, NAMES_PER_NAMESPACE
from consensus.model.app_spec import AppSpec

SAMPLES = ("a1", "1", "444", "/a", "icmp", "critical", "a@b.test", "sha256:" + "1" * 64, "")


def find_patterns():
    kinds = [route.body for route in all_routes() if route.body is not None]
    todo, seen, patterns = list(inspect.multi_type_info(kinds)), set(), set()
    while todo:
        each = todo.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        patterns.add(getattr(each, "pattern", None))
        todo += [field.type for field in getattr(each, "fields", ())]
        todo += getattr(each, "types", ())
        todo += [getattr(each, name) for name in ("type", "item_type", "key_type", "value_type") if hasattr(each, name)]
    return patterns - {None}


def test_patterns_reject_line_breaks_and_lookalike_characters():
    patterns = find_patterns()
    assert len(patterns) > 10
    for pattern in patterns:
        kind = Annotated[str, msgspec.Meta(pattern=pattern)]
        for sample in (each for each in SAMPLES if re.search(pattern, each)):
            assert decode(msgspec.json.encode(sample), kind) == sample
            odd = sample.replace("1", "\N{ARABIC-INDIC DIGIT ONE}").replace("i", "\N{LATIN SMALL LETTER DOTLESS I}")
            for value in (f"{sample}\n", *([] if re.search(pattern, odd, re.ASCII) else [odd])):
                with pytest.raises(InvalidRequest):
                    decode(msgspec.json.encode(value), kind)


@pytest.mark.parametrize(
    ("name", "namespace", "level"), [("nl\n", "default", LEVEL), ("web", "shop\n", NAMES_PER_NAMESPACE - 1)]
)
async def test_a_stored_name_with_a_line_break_can_be_read_and_deleted(admin, world, name, namespace):
    await world.propose(DeployApp(AppSpec(name=name, namespace=namespace, image="i")))
    path = f"/apps/{quote(name)}"
    assert (await admin.get(path))["namespace"] == namespace
    status, answer = await admin.send("DELETE", path)
    assert status < 300, answer
    assert (await admin.send("GET", path))[0] == 404
