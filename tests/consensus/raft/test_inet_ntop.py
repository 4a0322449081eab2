"""PySyncObj's import breaks `socket.inet_ntop` for everybody else in the process; ours mends it."""

import socket

import consensus.raft


def test_inet_ntop_still_works_after_pysyncobj_is_imported() -> None:
    assert consensus.raft.RaftNode
    assert socket.inet_ntop(socket.AF_INET, b"\x0a\xf4\x01\x02") == "10.244.1.2"
    assert socket.inet_ntop(socket.AF_INET6, bytes(15) + b"\x01") == "::1"
