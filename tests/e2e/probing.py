"""Requests and look-ups from the test's process, by sockets in the networks of containers and hosts.

They cost far less than a command in a container, and report how they failed.
"""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
from dns.exception import DNSException

from runtime.network.namespaces import run_in_netns_of
from tests.e2e.lab_cluster import LabCluster

ENGINE_RESOLVER = "127.0.0.11"
"""The address in a container's resolv.conf. The engine forwards its queries to the resolvers of Hivemind."""


def network_of(cluster: LabCluster, container: Mapping[str, Any]) -> int:
    """The pid on this machine of a process in the container's network namespace."""
    node = cluster.node(cluster.number_of(container["node_id"]))
    on_host = node.inspect(container["engine_id"])["State"]["Pid"]
    namespace = f"/proc/{node.host.init_pid()}/root/proc/{on_host}/ns/net"
    return next(pid for pid in node.host.all_pids() if _is_same(f"/proc/{pid}/ns/net", namespace))


def _is_same(one: str, other: str) -> bool:
    try:
        return Path(one).samefile(other)
    except FileNotFoundError:
        return False


def open_socket(pid: int | None, address: str, kind: socket.SocketKind, timeout_s: float | None) -> socket.socket:
    """A socket for `address` in the network of the process `pid`, or in that of the test."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    opened = socket.socket(family, kind) if pid is None else run_in_netns_of(pid, lambda: socket.socket(family, kind))
    opened.settimeout(timeout_s)
    return opened


def look_up(pid: int, name: str, timeout_s: float, *, at: str = ENGINE_RESOLVER, tcp: bool = False) -> set[str]:
    """The IPv4 addresses of `name`, by a single query; empty if the name does not exist.

    Raises:
        OSError, DNSException, EOFError: there was no answer, or the answer was an error.
    """
    query = dns.message.make_query(name, "A")
    with open_socket(pid, at, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM, timeout_s) as asking:
        asking.connect((at, 53))
        asking.setblocking(False)
        answer = (dns.query.tcp if tcp else dns.query.udp)(query, at, timeout=timeout_s, sock=asking)
    if answer.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        raise DNSException(f"{name}: {dns.rcode.to_text(answer.rcode())}")
    return {record.address for rrset in answer.answer if rrset.rdtype == dns.rdatatype.A for record in rrset}
