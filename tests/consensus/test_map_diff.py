"""Tests that map diffs match a comparison of all rows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.store.persistent_map import Map

KEYS = st.integers(0, 300)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("set"), KEYS, st.none() | st.integers(0, 5)),
        st.tuples(st.sampled_from(["delete", "fill", "cut", "copy", "return"]), KEYS, st.integers(0, 5)),
    ),
    max_size=25,
)


def list_versions(steps):
    """Return a table after each step. It grows and shrinks enough to be spread anew, and is restored from copies."""
    versions = [Map()]
    for action, key, value in steps:
        table = versions[-1]
        if action == "set":
            table = table.set(key, None if value is None else [value])
        elif action == "fill":
            table = table.update({each: [each + value] for each in range(key)})
        elif action == "copy":
            table = Map((each, row and list(row)) for each, row in table.items())
        elif action == "return":
            table = versions[key % len(versions)]
        else:
            for each in [each for each in table if each == key or (action == "cut" and each > value)]:
                table = table.delete(each)
        versions.append(table)
    return versions


@pytest.mark.slow
@given(STEPS)
def test_a_diff_lists_each_changed_key_once(steps):
    *earlier, after = list_versions(steps)
    for before in (*earlier, after):
        differing = [key for key in {*before, *after} if before.get(key, ...) is not after.get(key, ...)]
        assert sorted(after.diff(before)) == sorted(before.diff(after)) == sorted(differing)
