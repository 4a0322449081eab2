"""Clones, which hold a copy of a stack and must not act as production; and the restore tests that use them."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from consensus.model.namespace import Name

RestoreTestStatus = Literal["passed", "data_verified", "failed", "skipped"]
"""`data_verified`: the data was read back, but the stack was not started or checked in isolation."""


class Clone(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Isolates `namespace` for as long as it has workloads or volumes, whatever is deployed into it later.

    Attributes:
        source: the stack that was copied.
        outbound: whether its containers may reach the internet, the nodes and published ports.
        is_test: whether it is a restore test, which the cluster deletes again.
        copied: by table, the keys of the rows that cloning has created. They are deleted with the stack.
    """

    namespace: Name
    source: Name
    outbound: bool = False
    is_test: bool = False
    copied: dict[str, tuple[str, ...]] = {}


class RestoreTestResult(Struct, frozen=True, omit_defaults=True):
    """The result of a restore test.

    Attributes:
        point: the id of the tested recovery point, if one was found.
        has_failed_start: whether the services were started on the restored data, and did not become healthy.
        total_bytes: what a complete test of the point downloads; 0 if that was not measured.
        cursor: where the next test continues, if this one has read only a part of the data.
    """

    status: RestoreTestStatus
    message: str = ""
    point: str = ""
    has_failed_start: bool = False
    total_bytes: int = 0
    cursor: str = ""


class RestoreTests(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The restore tests of one stack.

    Attributes:
        wanted_point: selects the recovery point of the requested test; None for the newest.
        namespace: that of the running test; "" if none runs.
        ended_at_s: the time of `last`.
        skips: the number of consecutive tests that were skipped. Each is repeated after a day.
        total_bytes, cursor: those of the last result that had them.
    """

    is_requested: bool = False
    wanted_point: str | None = None
    namespace: str = ""
    last: RestoreTestResult | None = None
    ended_at_s: float | None = None
    passed_at_s: float | None = None
    skips: int = 0
    total_bytes: int = 0
    cursor: str = ""
