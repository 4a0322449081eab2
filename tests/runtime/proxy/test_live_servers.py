"""Tests updates of HAProxy's backend servers at runtime."""

from runtime.proxy.config import Server
from runtime.proxy.live_servers import LiveServers


def make_server(address: str, weight: int = 1, options: str = "") -> Server:
    return Server(address=address, weight=weight, options=options)


def test_replicas_are_removed_and_added_again_at_another_address() -> None:
    live = LiveServers({"t": {"a": make_server("10.0.0.1:80"), "b": make_server("10.0.0.2:80")}})
    assert list(live.make_sync_commands({"t": {"b": make_server("10.0.0.2:80", 3)}})) == [
        "set server t/b weight 3",
        "set server t/a state maint",
    ]
    assert [command for _, _, command in live.deletions()] == ["del server t/a"]
    moved = {"t": {"a": make_server("10.0.0.9:81"), "b": make_server("10.0.0.2:80", 3)}}
    assert not live.needs_reload(moved)
    assert list(live.make_sync_commands(moved)) == [
        "set server t/a addr 10.0.0.9 port 81",
        "set server t/a state ready",
    ]
    assert list(live.make_sync_commands(moved)) == []
    assert list(live.deletions()) == []


def test_new_replicas_are_added_and_deleted_ones_forgotten() -> None:
    live = LiveServers({"t": {}})
    added = make_server("10.0.0.1:80")
    assert list(live.make_sync_commands({"t": {"a": added}, "later": {"x": added}})) == [
        f"add server t/a {added.server_line_arguments}",
        "enable server t/a",
    ]


def test_structural_changes_need_a_reload() -> None:
    live = LiveServers({"t": {"a": make_server("unix@/run/1"), "b": make_server("10.0.0.1:80")}})
    assert not live.needs_reload({"t": {"a": make_server("unix@/run/1", 5), "b": make_server("10.0.0.2:80")}})
    assert live.needs_reload({"t": {"a": make_server("10.0.0.1:80")}})
    assert live.needs_reload({"t": {"b": make_server("10.0.0.1:80", options=" proto h2")}})
    # Also of a replica that has left.
    list(live.make_sync_commands({"t": {}}))
    assert live.needs_reload({"t": {"a": make_server("10.0.0.1:80")}})


def test_a_change_that_needs_a_reload_sends_no_command_and_stays_pending() -> None:
    live = LiveServers({"t": {"a": make_server("10.0.0.1:80")}})
    relayed = {"t": {"a": make_server("unix@/run/1")}}
    assert list(live.make_sync_commands(relayed)) == []
    assert live.needs_reload(relayed)
