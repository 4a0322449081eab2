"""Tests that the CLI fails over to another verified cluster member when its node is down."""

import socket
from contextlib import ExitStack

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.cli.test_link import CA, OTHER, STATUS, hivemind, make_login_args
from tests.support import tls_servers
from tests.support.tls_servers import server_context, serving

__all__ = ["hivemind"]


@pytest.fixture
def start_server(tmp_path):
    with ExitStack() as stack:
        yield lambda ca: stack.enter_context(serving(ca and server_context(tmp_path, ca)))


@pytest.fixture
def log_in(hivemind, start_server, monkeypatch):
    """Logs in at a new node, which names itself and `others`."""

    def at_new_node(*others):
        node = start_server(CA)
        monkeypatch.setitem(tls_servers.DATA, "servers", [each.url for each in (node, *others)])
        assert hivemind(*make_login_args(node.url)).exit_code == 0
        return node

    return at_new_node


def power_off(node):
    node.shutdown()
    node.server_close()


def test_failover_goes_only_to_cluster_members(hivemind, start_server, log_in):
    strangers, member = [start_server(None), start_server(OTHER)], start_server(CA)
    power_off(log_in(*strangers, member))
    for command in (STATUS, ("login", "--password", "x"), ("logout",)):
        done = hivemind(*command)
        assert (done.exit_code, f"using {member.secure_url}" in done.stderr) == (0, True), done.output
    assert member.requests == ["https"] * 3
    assert [each.requests for each in strangers] == [[], []]


def test_non_members_get_no_request_when_no_member_is_left(hivemind, start_server, log_in):
    strangers = [start_server(None), start_server(OTHER)]
    power_off(log_in(*strangers))
    done = hivemind(*STATUS)
    assert (done.exit_code, "no other node responds" in done.stderr) == (ExitCode.CONNECTION, True)
    assert [each.requests for each in strangers] == [[], []]


def test_node_specific_commands_do_not_fail_over(hivemind, start_server, log_in):
    member = start_server(CA)
    node = log_in(member)
    power_off(node)
    assert hivemind(*STATUS, "--server", node.url).exit_code == ExitCode.CONNECTION
    assert hivemind(*STATUS, HIVEMIND_SERVER=node.url).exit_code == ExitCode.CONNECTION
    assert hivemind("leave", "--yes").exit_code == ExitCode.CONNECTION
    assert hivemind("wait", "--timeout", "0.2").exit_code == ExitCode.GENERAL
    assert member.requests == []


def test_a_write_whose_node_dies_is_not_sent_to_another(hivemind, start_server, log_in, monkeypatch):
    member = start_server(CA)
    node = log_in(member)

    def die(handler):
        node.requests.append("write")
        power_off(node)

    monkeypatch.setattr(tls_servers._Handler, "do_POST", die)
    monkeypatch.setattr(node, "block_on_close", False)
    monkeypatch.setattr("hivemind.client.failover.FIRST_PAUSE_S", 60.0)
    monkeypatch.setattr("hivemind.client.failover.LONGEST_PAUSE_S", 60.0)
    assert hivemind("job", "run", "dump").exit_code == ExitCode.CONNECTION
    assert (node.requests.count("write"), member.requests) == (1, [])


def test_a_node_that_is_up_costs_no_further_connection(hivemind, start_server, log_in, monkeypatch):
    node, connect, addresses = log_in(start_server(CA)), socket.socket.connect, []
    monkeypatch.setattr(socket.socket, "connect", lambda self, to: addresses.append(to) or connect(self, to))
    done = hivemind(*STATUS)
    assert (done.exit_code, done.stderr, addresses) == (0, "", [node.server_address])
