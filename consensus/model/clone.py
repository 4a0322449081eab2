"""Stack clones and restore tests.

A clone is a copy of a stack in its own namespace, isolated so that it cannot act as production. A restore test verifies
a backup by restoring it into a temporary clone.
"""

from typing import Literal

from msgspec import Struct

from consensus.model.namespace import Name

RestoreTestStatus = Literal["passed", "data_verified", "failed", "skipped"]
"""The outcome of a restore test.

`data_verified` means that the data was read back, but the stack was not started or checked in isolation.
"""


class Clone(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Marks `namespace` as an isolated clone of a stack.

    The isolation lasts as long as the namespace has workloads or volumes, and also applies to later deploys.

    Attributes:
        source: the stack that was copied.
        outbound: whether the clone's containers may reach the internet, the nodes and published ports.
        is_test: whether the clone is for a restore test, and is deleted automatically.
        copied: by table, the keys of the rows that cloning created. They are deleted with the stack.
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
        total_bytes: the download size of a complete test of the point; 0 if that was not measured.
        cursor: where the next test continues, if this one has read only a part of the data.
    """

    status: RestoreTestStatus
    message: str = ""
    point: str = ""
    has_failed_start: bool = False
    total_bytes: int = 0
    cursor: str = ""


class StackRestoreTestState(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status of one stack's restore tests.

    Attributes:
        wanted_point: selects the recovery point for the requested test; None for the newest.
        namespace: the namespace of the running test; "" if no test is running.
        ended_at_s: when the test in `last` ended.
        skips: the number of consecutive tests that were skipped. A skipped test is retried after a day.
        total_bytes, cursor: copied from the most recent result that had these values.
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
