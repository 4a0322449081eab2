"""Tests when a partial network partition triggers a leadership transfer."""

from types import SimpleNamespace

import pytest

from hivemind.cluster.partition_watch import should_transfer_leadership


@pytest.mark.parametrize(
    ("link", "work", "writer", "moves"),
    [
        (("a", "b"), None, "c", True),
        (("b", "c"), None, "c", False),
        (("a", "b"), "backup", "c", False),
        (("a", "b"), "restore test", "a", False),
        (("b", "a"), "backup", "b", True),
    ],
)
def test_a_leadership_transfer_waits_for_backups_unless_a_lease_depends_on_it(link, work, writer, moves):
    row = SimpleNamespace(running=work == "backup", tests=SimpleNamespace(namespace="test" * (work == "restore test")))
    group = SimpleNamespace(writer=writer, fence="armed")
    assert (
        should_transfer_leadership(
            SimpleNamespace(stack_backups={"shop": row}, volume_groups={"data": group}), "a", [link]
        )
        is moves
    )
