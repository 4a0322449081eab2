"""Tests that new commands and fields have a feature level, because an older node would drop them and diverge."""

import msgspec
import pytest

from consensus.log import feature_levels
from tests.consensus.entry_fields import Listed, fields, listed, problems


class Inner(msgspec.Struct):
    kept: int


class Outer(msgspec.Struct):
    inner: list[Inner | None]
    later: int = 0


def _known(level: int) -> dict[str, Listed]:
    return {str(field): Listed(level if field.name == "later" else 1) for field in fields(Outer)}


def test_every_field_has_the_feature_level_of_its_introduction():
    assert list(problems(fields(), listed())) == []


def test_fields_of_nested_structs_are_included():
    assert [(field.kind, field.name) for field in fields(Outer)] == [
        (Inner, "kept"), (Outer, "inner"), (Outer, "later"),
    ]  # fmt: skip


def test_an_unlisted_field_is_reported_with_instructions():
    known = _known(1)
    del known[next(name for name in known if name.endswith("later"))]
    (problem,) = problems(fields(Outer), known)
    assert "Outer.later is in no list of fields: enter it in FIELDS_SINCE" in problem


def test_a_removed_field_is_reported():
    (problem,) = problems(fields(Outer), _known(1) | {"consensus.model.Gone.name": Listed(1)})
    assert problem.startswith("consensus.model.Gone.name is gone")


def test_the_list_and_the_features_module_must_agree(monkeypatch: pytest.MonkeyPatch):
    (problem,) = problems(fields(Outer), _known(2))
    assert "Outer.later came with level 2 by the list, with 1" in problem
    monkeypatch.setattr(feature_levels, "FIELDS_SINCE", {(Outer, "later"): 2})
    assert list(problems(fields(Outer), _known(2))) == []


def test_a_field_marked_kept_needs_no_level():
    known = _known(2)
    known = {name: Listed(entry.level, kept=entry.level == 2) for name, entry in known.items()}
    assert list(problems(fields(Outer), known)) == []


def test_a_new_struct_is_covered_by_the_field_that_holds_it(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(feature_levels, "FIELDS_SINCE", {(Outer, "inner"): 2})
    known = {str(field): Listed(1 if field.name == "later" else 2) for field in fields(Outer)}
    (problem,) = problems(fields(Outer), known)
    assert "Outer.inner has no default" in problem, "no problem is reported for Inner"


def test_a_field_added_later_needs_a_default(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(feature_levels, "FIELDS_SINCE", {(Outer, "inner"): 2})
    known = _known(1) | {str(field): Listed(2) for field in fields(Outer) if field.name == "inner"}
    (problem,) = problems(fields(Outer), known)
    assert "Outer.inner has no default: entries of before level 2 could not be read" in problem
