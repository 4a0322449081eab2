"""The count of references by which the memory tests find leaks."""

from __future__ import annotations

from collections.abc import Iterator

from tests.support.census import count_references


def test_a_variable_counts_only_by_its_name() -> None:
    def work(items: list[int]) -> Iterator[object]:
        yield None
        late = items
        yield late

    items: list[int] = []
    running = work(items)
    next(running)
    before = count_references([running])
    next(running)
    assigned = count_references([running])
    assert [name.rpartition(":")[2] for name in assigned - before] == ["late"]
    items.extend(range(5))
    grown = count_references([running]) - assigned
    assert {name.rpartition(":")[2]: gain for name, gain in grown.items()} == {"items": 5}
