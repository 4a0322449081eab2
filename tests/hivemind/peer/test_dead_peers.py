"""Tests dead peer detection: a paused reader stays connected, and a powered-off machine is detected."""

import pytest
import trio

from hivemind.peer import dead_peers
from hivemind.peer.dead_peers import DeadPeerDetector


async def _send_until_broken(stream: trio.SocketStream) -> None:
    """Send until the connection breaks."""
    while True:
        await stream.send_all(bytes(1 << 20))


@pytest.mark.slow
async def test_a_stream_to_a_lost_machine_ends_and_one_to_a_slow_reader_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listener.socket.getsockname()
    paused, lost = [await trio.open_tcp_stream(*address) for _ in range(2)]
    others = [await listener.accept() for _ in range(2)]
    real = dead_peers.count_unacknowledged_packets
    monkeypatch.setattr(
        dead_peers, "count_unacknowledged_packets", lambda stream: 7 if stream is lost else real(stream)
    )
    machines = DeadPeerDetector(look_s=0.01)
    async with trio.open_nursery() as nursery:
        with machines.monitor_stream(paused), machines.monitor_stream(lost):
            nursery.start_soon(machines.run)
            with trio.fail_after(20), pytest.raises(trio.BrokenResourceError):
                await _send_until_broken(lost)
            with trio.move_on_after(0.5):
                await _send_until_broken(paused)
            assert real(paused) == 0
        nursery.cancel_scope.cancel()
    for stream in (paused, lost, *others, listener):
        await trio.aclose_forcefully(stream)
