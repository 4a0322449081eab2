"""Tests DNS responses to queries for cluster names."""

from collections.abc import Set

import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import pytest

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task import Health
from consensus.queries.network.hostnames import find_stable_hostname
from runtime.network.dns.responses import EncodedResponse, ForwardUpstream, answer_query
from tests.runtime.network.dns.cluster import Cluster


def resolve(
    cluster: Cluster, name: str, rdtype: str = "A", *, dead: Set[str] = frozenset(), tcp: bool = True
) -> dns.message.Message:
    query = dns.message.make_query(name, rdtype)
    encoded = answer_query(cluster.state, dead, query.to_wire(), tcp=tcp)
    assert isinstance(encoded, EncodedResponse), encoded
    response = dns.message.from_wire(query.to_wire()[:2] + encoded.variants[0])
    assert query.is_response(response)
    assert response.flags & dns.flags.AA
    assert response.flags & dns.flags.RA
    return response


def list_record_texts(response: dns.message.Message) -> set[str]:
    assert response.rcode() == dns.rcode.NOERROR
    return {record.to_text() for rrset in response.answer for record in rrset}


def test_services_apps_and_tasks_resolve() -> None:
    cluster = Cluster()
    first, second = cluster.deploy("shop", 2, service="web.local", ports=(Port(80), Port(53, protocol="udp")))
    both = {"10.244.0.2", "10.244.1.2"}
    for name in ("web.local", "WEB.local.", "web", "shop", "shop.local"):
        assert list_record_texts(resolve(cluster, name)) == both, name
    for name in (first, f"{first}.local", "1.shop", "shop-1.shop", f"{first}.shop", "1.shop.local"):
        assert list_record_texts(resolve(cluster, name)) == {"10.244.0.2"}, name
    assert list_record_texts(resolve(cluster, "2.shop")) == {"10.244.1.2"}
    response = resolve(cluster, "web.local")
    assert {rrset.ttl for rrset in response.answer} == {5}
    assert list_record_texts(resolve(cluster, "web.local", "TXT")) == {
        f'"task={first}" "app=shop" "node=n1" "ports=80/tcp,53/udp"',
        f'"task={second}" "app=shop" "node=n2" "ports=80/tcp,53/udp"',
    }


def test_dockers_host_and_container_names_resolve_on_all_nodes() -> None:
    """Erlang, Spark and Hadoop announce their host name to their peers, or look up the name of an address."""
    cluster = Cluster()
    _, second = cluster.deploy("shop", 2)
    cluster.report(second, engine_id="0123456789abcdef" * 4)
    for name in ("0123456789ab", "0123456789AB.hivemind", f"hivemind-{second}", f"hivemind-{second}.hivemind"):
        assert list_record_texts(resolve(cluster, name)) == {"10.244.1.2"}, name
    for name in ("localhost", "www.localhost"):
        assert list_record_texts(resolve(cluster, name)) == {"127.0.0.1"}
        assert list_record_texts(resolve(cluster, name, "AAAA")) == {"::1"}


def test_the_host_name_that_a_replica_keeps_resolves_on_all_nodes() -> None:
    cluster = Cluster()
    (task_id,) = cluster.deploy("mq", 1, volumes=[VolumeMount("data", "/data")])
    task = cluster.state.tasks[task_id]
    assert list_record_texts(resolve(cluster, str(find_stable_hostname(cluster.state, task)))) == {
        task.status.ip_address
    }


def test_srv_responses_contain_ports_and_additional_addresses() -> None:
    """RFC 2782."""
    cluster = Cluster()
    first, second = cluster.deploy(
        "shop", 2, service="web.local", ports=(Port(80), Port(8443), Port(53, protocol="udp"))
    )
    http = resolve(cluster, "_http._tcp.web.local", "SRV")
    assert list_record_texts(http) == {f"0 1 80 {first}.local.", f"0 1 80 {second}.local."}
    assert {rrset.name.to_text(): rrset[0].to_text() for rrset in http.additional} == {
        f"{first}.local.": "10.244.0.2",
        f"{second}.local.": "10.244.1.2",
    }
    assert list_record_texts(resolve(cluster, "_8443._tcp.1.shop", "SRV")) == {f"0 1 8443 {first}.local."}
    assert list_record_texts(resolve(cluster, "_dns._udp.1.shop", "SRV")) == {f"0 1 53 {first}.local."}
    assert list_record_texts(resolve(cluster, "_grpc._tcp.1.shop", "SRV")) == {
        f"0 1 80 {first}.local.",
        f"0 1 8443 {first}.local.",
    }
    assert not list_record_texts(resolve(cluster, "_99._tcp.1.shop", "SRV"))


def test_responses_for_a_task_with_a_port_range_fit_the_size_limit() -> None:
    cluster = Cluster()
    (task,) = cluster.deploy("turn", 1, ports=tuple(Port(number, protocol="udp") for number in range(40_000, 50_001)))
    assert list_record_texts(resolve(cluster, "turn")) == {"10.244.0.2"}
    assert list_record_texts(resolve(cluster, "_50000._udp.turn", "SRV")) == {f"0 1 50000 {task}.local."}
    assert len(list_record_texts(resolve(cluster, "turn", "SRV"))) == 64
    (facts,) = list_record_texts(resolve(cluster, "turn", "TXT"))
    assert facts.endswith('40023/udp,..."')


def test_a_service_with_ports_of_its_own_resolves_to_its_virtual_address() -> None:
    """Its ports are not found at the containers. SRV records have the containers' ports."""
    cluster = Cluster()
    (task,) = cluster.deploy("web", 1, ports=(Port(8080, service_port=80, name="web"), Port(9090, name="metrics")))
    virtual = {cluster.state.services["web"].virtual_ip}
    assert list_record_texts(resolve(cluster, "web")) == list_record_texts(resolve(cluster, "vip.web")) == virtual
    assert not list_record_texts(resolve(cluster, "web", "AAAA"))
    assert list_record_texts(resolve(cluster, "1.web")) == {"10.244.0.2"}
    for service, port in (("web", 8080), ("80", 8080), ("8080", 8080), ("http", 8080), ("metrics", 9090)):
        assert list_record_texts(resolve(cluster, f"_{service}._tcp.web", "SRV")) == {f"0 1 {port} {task}.local."}, (
            service
        )
    cluster.report(task, health=Health.UNHEALTHY)
    assert list_record_texts(resolve(cluster, "web")) == virtual


def test_reverse_lookups_return_names() -> None:
    cluster = Cluster()
    (task,) = cluster.deploy("shop", 1)
    assert list_record_texts(resolve(cluster, "2.0.244.10.in-addr.arpa", "PTR")) == {f"{task}.local."}
    assert resolve(cluster, "9.0.244.10.in-addr.arpa", "PTR").rcode() == dns.rcode.NXDOMAIN
    virtual = cluster.state.services["shop"].virtual_ip
    name = ".".join(reversed(virtual.split("."))) + ".in-addr.arpa"
    assert list_record_texts(resolve(cluster, name, "PTR")) == {"vip.shop.local."}
    assert list_record_texts(resolve(cluster, "vip.shop.local")) == {virtual}


@pytest.mark.parametrize(
    ("name", "rdtype"),
    [("shop", "AAAA"), ("SHOP.local", "AAAA"), ("shop", "HTTPS"), ("_http._tcp.shop", "A")],
)
def test_a_missing_record_type_gets_an_empty_response(name: str, rdtype: str) -> None:
    """RFC 8020: NXDOMAIN would mean that the name has no A records, either."""
    cluster = Cluster()
    cluster.deploy("shop", 1, ports=(Port(80),))
    response = resolve(cluster, name, rdtype)
    assert not list_record_texts(response)
    assert response.authority


@pytest.mark.parametrize(
    ("name", "rdtype"),
    [
        ("example.com", "A"),
        ("x.shop", "A"),
        ("1.1.1.1.in-addr.arpa", "PTR"),
        ("local.example.com", "AAAA"),
        ("dc1", "A"),
        ("dc1.corp.local", "A"),
        ("dc1.shop.local", "A"),
        ("0123456789ab", "A"),
        ("dc1.hivemind", "A"),
        ("_ldap._tcp.corp.local", "SRV"),
    ],
)
def test_queries_for_other_names_are_forwarded(name: str, rdtype: str) -> None:
    cluster = Cluster()
    cluster.deploy("shop", 1)
    assert (
        answer_query(cluster.state, frozenset(), dns.message.make_query(name, rdtype).to_wire(), tcp=False)
        == ForwardUpstream()
    )


def test_responses_contain_only_endpoints_that_receive_traffic() -> None:
    cluster = Cluster()
    first, second = cluster.deploy("shop", 2)
    cluster.report(second, health=Health.UNHEALTHY)
    assert list_record_texts(resolve(cluster, "shop")) == {"10.244.0.2"}
    cluster.report(second, health=Health.HEALTHY)
    assert list_record_texts(resolve(cluster, "shop", dead={"n2"})) == {"10.244.0.2"}
    assert not list_record_texts(resolve(cluster, f"{second}.local", dead={"n2"}))
    cluster.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.RESTARTING, "b1"))
    assert len(list_record_texts(resolve(cluster, "shop", dead={"n2"}))) == 2
    cluster.accepted(c.SetNodeStatus("n2", NodeStatus.RESTARTING, NodeStatus.LOST, "b1"))
    assert list_record_texts(resolve(cluster, "shop")) == {"10.244.0.2"}
    assert list_record_texts(resolve(cluster, first)) == {"10.244.0.2"}


def test_a_service_outside_of_the_overlay_resolves_to_its_virtual_address() -> None:
    """The containers' own addresses are valid on their node only: every engine's default network may use the same."""
    cluster = Cluster()
    first, second = cluster.deploy("shop", 2, service="web.local")
    cluster.report(second, ip_address="172.17.0.2")
    for name in ("web.local", "shop"):
        assert list_record_texts(resolve(cluster, name)) == {"10.244.0.2"}, name
    assert not list_record_texts(resolve(cluster, "2.shop"))
    cluster.report(first, ip_address="172.17.0.2")
    virtual_ip = cluster.state.services["web.local"].virtual_ip
    assert list_record_texts(resolve(cluster, "web.local")) == {virtual_ip}
    assert not list_record_texts(resolve(cluster, "web.local", dead={"n1", "n2"}))


def test_variants_of_a_truncated_response_together_cover_all_addresses() -> None:
    """RFC 6891: the limit is 512 bytes, or the client's, up to 1,232. musl before 1.2.4 and busybox never use TCP."""
    cluster = Cluster()
    cluster.deploy("shop", 80, ports=(Port(80),))
    whole = list_record_texts(resolve(cluster, "shop", tcp=True))
    assert len(whole) == 80
    for query, most_bytes, least in (
        (dns.message.make_query("shop.local", "A"), 512, 30),
        (dns.message.make_query("shop", "A", use_edns=0, payload=4096), 1232, 74),
        (dns.message.make_query("shop", "TXT"), 512, 4),
    ):
        found = answer_query(cluster.state, frozenset(), query.to_wire(), tcp=False)
        assert isinstance(found, EncodedResponse)
        named = set()
        for variant in found.variants:
            assert len(variant) + 2 <= most_bytes
            response = dns.message.from_wire(b"\0\0" + variant)
            assert response.flags & dns.flags.TC
            assert len(response.answer[0]) >= least
            named |= list_record_texts(response)
        assert len(named) == 80


def test_additional_addresses_are_dropped_before_a_response_is_truncated() -> None:
    """RFC 2181 §9."""
    cluster = Cluster()
    cluster.deploy("shop", 8, ports=(Port(80),))
    response = resolve(cluster, "_http._tcp.shop", "SRV", tcp=False)
    assert not response.flags & dns.flags.TC
    assert len(list_record_texts(response)) == 8
    assert not response.additional


def test_response_variants_rotate_the_first_endpoint() -> None:
    cluster = Cluster()
    cluster.deploy("shop", 3)
    query = dns.message.make_query("shop", "A").to_wire()
    found = answer_query(cluster.state, frozenset(), query, tcp=False)
    assert isinstance(found, EncodedResponse)
    firsts = [dns.message.from_wire(b"\0\0" + variant).answer[0][0].to_text() for variant in found.variants]
    assert sorted(firsts) == ["10.244.0.2", "10.244.0.3", "10.244.1.2"]


def test_a_malformed_query_gets_an_error_or_no_response() -> None:
    cluster = Cluster()
    query = dns.message.make_query("shop", "A")
    whole = query.to_wire()

    def rcode(wire: bytes) -> int:
        found = answer_query(cluster.state, frozenset(), wire, tcp=False)
        assert isinstance(found, EncodedResponse)
        response = dns.message.from_wire(wire[:2] + found.variants[0])
        assert bool(response.question) == (response.rcode() != dns.rcode.FORMERR), "C libraries ignore it otherwise"
        return response.rcode()

    assert answer_query(cluster.state, frozenset(), whole[:11], tcp=False) is None
    assert answer_query(cluster.state, frozenset(), b"\0\0\x80" + whole[3:], tcp=False) is None
    assert rcode(whole[:-1]) == dns.rcode.FORMERR
    assert rcode(whole[:4] + b"\0\0" + whole[6:12]) == dns.rcode.FORMERR
    query.set_opcode(dns.opcode.STATUS)
    assert rcode(query.to_wire()) == dns.rcode.NOTIMP
    assert rcode(dns.message.make_query("shop", "A", "CH").to_wire()) == dns.rcode.REFUSED
