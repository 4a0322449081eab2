"""The count of references by which the memory tests find leaks."""

from collections.abc import Iterator

from tests.support.census import FRAMES, count_references, find_gains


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


def test_one_extra_waiting_task_is_not_growth_but_many_tasks_or_a_growing_variable_are() -> None:
    def wait(held: list[int]) -> Iterator[None]:
        yield

    def find_growth_to(*sizes: int) -> set[str]:
        before = count_references([wait([0] * 4)])
        after = count_references([wait([0] * size) for size in sizes])
        return {name.partition(":")[2] for name in find_gains(before, after, 3) if ":" in name}

    assert find_growth_to(4, 4) == set()
    assert find_growth_to(4, 4, 4, 4) == {"held", FRAMES}
    assert find_growth_to(7) == {"held"}
