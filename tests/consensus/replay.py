"""Applies log entries to a state machine, and describes the results so that two processes can be compared.

As a program, it reads the entries from stdin, one per line in hexadecimal.
"""

import os
import subprocess
import sys

import msgspec

from consensus.replica.state_machine import StateMachine
from consensus.store import persistent_map


def replayed(entries: list[bytes]) -> list[str]:
    """For each entry, the fingerprint after it and the events that it emitted."""
    fsm, results = StateMachine(), []
    for index, entry in enumerate(entries, 1):
        before = fsm.events.newest
        fsm.apply(index, entry)
        assert fsm.fault is None, fsm.fault
        emitted = msgspec.json.encode(fsm.events.read_after(before)).decode()
        results.append(f"{fsm.fingerprint.chain.hex()} {emitted}")
    return results


def replay_in_process(entries: list[bytes], **environment: str) -> list[str]:
    """As `replayed`, in another process with more variables in its environment."""
    done = subprocess.run(
        [sys.executable, "-P", __file__],
        input="\n".join(entry.hex() for entry in entries),
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


if __name__ == "__main__":
    # Small maps keep the order of insertion, which would be the same here, but differs after a snapshot is loaded.
    persistent_map.SMALL = 0
    for line in replayed([bytes.fromhex(line) for line in sys.stdin]):
        print(line)
