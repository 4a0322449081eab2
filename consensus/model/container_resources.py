"""A container's CPU and memory requests and limits."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.sizes_and_durations import MAX_BYTES, Memory, catch_parse_problems, memory_bytes


class Resources(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A replica's requests, which the scheduler reserves, and its limits, which the engine enforces.

    Attributes:
        cpu: requested cores, such as 0.5.
        memory: requested memory, such as ``256M``.
        cpu_limit, memory_limit: the limit; none by default.
    """

    cpu: Annotated[float, Meta(ge=0, le=1024)] = 0.0
    memory: Memory = 0
    cpu_limit: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_limit: Memory | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        given = {name: getattr(self, name) for name in ("memory", "memory_limit") if getattr(self, name) is not None}
        unread = [
            problem for name, value in given.items() for problem in catch_parse_problems(name, memory_bytes, value)
        ]
        yield from unread
        if not unread and self.memory_limit_bytes is not None:
            if self.memory_limit_bytes < self.memory_bytes:
                yield "memory_limit", f"expected at least resources.memory ({self.memory}), got {self.memory_limit}"
            elif not self.memory_limit_bytes:
                yield "memory_limit", "expected more than 0; without it there is no limit"
        if self.cpu_limit is not None and self.cpu_limit < self.cpu:
            yield "cpu_limit", f"expected at least resources.cpu ({self.cpu}), got {self.cpu_limit}"

    def max_with(self, others: Iterable[Resources]) -> Resources:
        """Return the maximum of each request and limit across `self` and `others`.

        If any of them has no limit for a resource, the result has none.
        """
        every = [self, *others]
        return Resources(
            cpu=max(each.cpu for each in every),
            memory=max(each.memory_bytes for each in every),
            cpu_limit=_combine_limits(max, [each.cpu_limit for each in every]),
            memory_limit=_combine_limits(max, [each.memory_limit_bytes for each in every]),
        )

    @property
    def memory_bytes(self) -> int:
        return memory_bytes(self.memory)

    @property
    def memory_limit_bytes(self) -> int | None:
        return None if self.memory_limit is None else memory_bytes(self.memory_limit)


def sum_resources(containers: Sequence[Resources]) -> Resources:
    """Return the sum of each request and limit. If any container has no limit, the result has none.

    Memory sums are capped at the maximum valid size, because earlier versions stored specs whose sum exceeds it. No
    node has that much memory anyway.
    """
    return Resources(
        cpu=sum(each.cpu for each in containers),
        memory=_sum_bytes_capped(each.memory_bytes for each in containers),
        cpu_limit=_combine_limits(sum, [each.cpu_limit for each in containers]),
        memory_limit=_combine_limits(_sum_bytes_capped, [each.memory_limit_bytes for each in containers]),
    )


def _sum_bytes_capped(sizes: Iterable[int]) -> int:
    return min(sum(sizes), MAX_BYTES)


def _combine_limits[N: (int, float)](combine: Callable[[Iterable[N]], N], limits: Sequence[N | None]) -> N | None:
    known = [limit for limit in limits if limit is not None]
    return combine(known) if len(known) == len(limits) else None
