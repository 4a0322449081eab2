"""Each type of message that passes the check at the door has a handler."""

from typing import Any

import pytest

from consensus.raft.messages import FIELDS, is_well_formed


@pytest.mark.parametrize("kind", FIELDS)
@pytest.mark.parametrize("leads", [False, True])
def test_every_message_type_is_handled(bench: Any, kind: str, leads: bool) -> None:
    if leads:
        bench.lead()
    empty = {field: type_of_field() for field, type_of_field in FIELDS[kind].items()}
    message = {"type": kind, "from_term": 0} | empty
    assert is_well_formed(message)
    bench.core.receive("b", message)
    bench.tick()
    assert bench.core.is_leader() == leads


def test_unknown_message_types_are_dropped(bench: Any) -> None:
    bench.core.receive("b", {"type": "apply_command", "from_term": 1, "command": b"x"})
    bench.tick()
    assert not bench.core._inbox
