"""Tests row digests, which guards compare: equal rows have equal digests, and different rows have different ones."""

from msgspec import Struct

from consensus.encoding.row_digest import digest_row


class Row(Struct, frozen=True):
    by_port: dict[int, int]
    by_name: dict[str, int]


def test_the_order_of_keys_does_not_affect_the_digest() -> None:
    assert digest_row(Row({80: 1, 443: 2}, {"a": 1, "b": 2})) == digest_row(Row({443: 2, 80: 1}, {"b": 2, "a": 1}))


def test_mappings_with_integer_keys_affect_the_digest() -> None:
    """The port map of a running container is such a mapping."""
    assert digest_row(Row({80: 1}, {})) != digest_row(Row({80: 2}, {})) != digest_row(Row({}, {}))
