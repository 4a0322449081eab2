"""Tests that the persistent map behaves like a dict that is copied before each change."""

import pickle
import random

import pytest

from consensus.store.persistent_map import SMALL, Map


def assert_same(found, expected):
    assert len(found) == len(expected)
    assert sorted(found) == sorted(found.keys()) == sorted(expected)
    assert sorted(found.values()) == sorted(expected.values())
    assert dict(found.items()) == expected
    assert list(zip(found, found.values(), strict=True)) == list(found.items())
    assert all(key in found and found[key] == found.get(key) == value for key, value in expected.items())
    assert found.keys() - {"k1"} == expected.keys() - {"k1"}
    assert found == Map(expected)
    assert hash(found) == hash(Map(expected))
    assert found != Map({**expected, "k1": "other"})


@pytest.mark.parametrize("largest", [SMALL + 1, 300, 5000])
def test_earlier_versions_stay_as_they_were_while_a_map_grows_and_shrinks(largest):
    rng, found, expected, kept = random.Random(largest), Map(), {}, []
    keys = [f"k{number}" for number in range(largest)]
    steps = [*((key, True) for key in keys), *((rng.choice(keys), True) for _ in keys)]
    steps += [(key, False) for key in rng.sample(keys, largest)]
    for number, (key, is_set) in enumerate(steps):
        if is_set:
            found, expected[key] = found.set(key, number), number
        else:
            found = found.delete(key)
            del expected[key]
        if len(expected) < 2 * SMALL or number % (largest // 4) == 0:
            kept.append((found, dict(expected)))
    for version, content in kept:
        assert_same(version, content)


@pytest.mark.parametrize("size", [1, 1000])
def test_missing_keys_and_unchanged_values_are_handled_as_expected(size):
    found = Map((number, str(number)) for number in range(size))
    assert (found.get(-1), found.get(-1, "none"), -1 in found) == (None, "none", False)
    for read in (found.__getitem__, found.delete):
        with pytest.raises(KeyError):
            read(-1)
    assert found.set(0, found[0]) is found, "readers find changes by identity"
    assert found.update({0: "a", -1: "b"}) == Map({**found, 0: "a", -1: "b"})
    assert pickle.loads(pickle.dumps(found)) == found


def test_a_map_is_independent_of_the_dict_that_it_was_made_from():
    source = {"a": 1}
    found = Map(source)
    source["b"] = 2
    assert found == Map(a=1)


def test_changing_a_large_map_copies_only_a_small_part():
    found = Map()
    for number in range(20_000):
        found = found.set(f"k{number}", None)
    changed = found.set("k1", 1)
    copied = [new for old, new in zip(found._shards, changed._shards, strict=True) if new is not old]
    assert len(copied) == 1
    assert len(copied[0]) + len(changed._shards) < 4 * len(found) ** 0.5
