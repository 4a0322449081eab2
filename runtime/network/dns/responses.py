"""Build the DNS answer, in wire format, to a query for a cluster name. Does no I/O.

An answer takes about 0.3 ms, most of it in dnspython.

Follows RFC 1035 (messages), 2308 (negative answers), 2782 (SRV), 6891 (EDNS), 8020 (NXDOMAIN and empty answers).
"""

from collections.abc import Set
from itertools import groupby, islice
from typing import Any

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.rrset
from msgspec import Struct

from consensus.store.state import State
from runtime.network.dns import name_resolution
from runtime.network.dns.address_lookup import in_overlay
from runtime.network.dns.clients import DEFAULT_CLIENT, Client
from runtime.network.dns.name_resolution import ResolvedAddress

TTL_S = 5
PLAIN_UDP_BYTES = 512
EDNS_UDP_BYTES = 1232
"""The largest answer that is not fragmented on common paths (DNS flag day 2020)."""
TCP_BYTES = 65535
HEADER_BYTES = 12
_RECORD_BYTES = 12
"""The size of a record without its data, where its name is a pointer (RFC 1035 §4.1.3, §4.1.4)."""
_MAX_VARIANTS = 8
_MAX_PORTS = 64
"""The maximum number of ports per task in an answer. No message could hold a range of thousands."""
_MAX_TXT_PORTS_BYTES = 245
"""A string in a TXT record has at most 255 bytes."""
_WELL_KNOWN = {"http": 80, "https": 443, "domain": 53, "postgresql": 5432, "mysql": 3306, "redis": 6379, "amqp": 5672}


class EncodedResponse(Struct, frozen=True):
    """An encoded DNS answer without its id, in one or more variants.

    The variants differ in the order or the selection of their records. Successive clients get successive variants,
    which spreads them over the endpoints.
    """

    variants: tuple[bytes, ...]


class ForwardUpstream(Struct, frozen=True):
    """A marker result: the query is not for a cluster name, and must be forwarded upstream."""


def get_max_udp_size(query: dns.message.Message) -> int:
    """Return the size in bytes of the largest answer that the client accepts over UDP."""
    if query.edns < 0:
        return PLAIN_UDP_BYTES
    return max(PLAIN_UDP_BYTES, min(query.payload, EDNS_UDP_BYTES))


def answer_query(
    state: State, dead: Set[str], wire: bytes, *, tcp: bool, client: Client = DEFAULT_CLIENT
) -> EncodedResponse | ForwardUpstream | None:
    """Answer the encoded query `wire` from `client`. Returns None for a non-query, which gets no reply."""
    if len(wire) < HEADER_BYTES or wire[2] & 0x80:
        return None
    try:
        query = dns.message.from_wire(wire)
    except dns.exception.DNSException:
        return _make_formerr_answer(wire)
    if query.opcode() != dns.opcode.QUERY:
        return _make_error_answer(query, dns.rcode.NOTIMP)
    if len(query.question) != 1:
        return _make_formerr_answer(wire)
    (question,) = query.question
    if question.rdclass != dns.rdataclass.IN:
        return _make_error_answer(query, dns.rcode.REFUSED)
    response = dns.message.make_response(query, recursion_available=True)
    response.flags |= dns.flags.AA
    targets = _add_records_for_name(response, state, dead, question.name, question.rdtype, client)
    if targets is None:
        return ForwardUpstream()
    found = encode_answer_variants(response, TCP_BYTES if tcp else get_max_udp_size(query))
    return EncodedResponse(found.variants[:1]) if targets and targets[0].is_client else found


def make_servfail(wire: bytes) -> bytes:
    """Return a SERVFAIL answer to the query `wire`, without its id."""
    return _make_error_answer(dns.message.from_wire(wire), dns.rcode.SERVFAIL).variants[0]


def make_servfail_if_query(wire: bytes) -> bytes | None:
    """Return a SERVFAIL answer, without its id, to an unvalidated message.

    Returns None if the message is not a valid query.
    """
    if len(wire) < HEADER_BYTES or wire[2] & 0x80:
        return None
    try:
        return make_servfail(wire)
    except dns.exception.DNSException:
        return None


def make_nxdomain_if_cluster_name(wire: bytes) -> bytes | None:
    """Return an NXDOMAIN answer (see `make_nxdomain`) if the name looks like a cluster name, otherwise None.

    This replaces an upstream resolver's negative answer, which clients may cache for hours, although the name may be
    deployed soon.
    """
    name = dns.message.from_wire(wire).question[0].name
    return make_nxdomain(wire) if name_resolution.looks_like_cluster_name(_name_to_text(name)) else None


def make_nxdomain(wire: bytes) -> bytes:
    """Return an NXDOMAIN answer to the query `wire`, without its id."""
    query = dns.message.from_wire(wire)
    name = query.question[0].name
    response = dns.message.make_response(query, recursion_available=True)
    response.flags |= dns.flags.AA
    response.set_rcode(dns.rcode.NXDOMAIN)
    _add_soa(response, name)
    return response.to_wire()[2:]


def _make_error_answer(query: dns.message.Message, rcode: dns.rcode.Rcode) -> EncodedResponse:
    """Return an error answer that repeats the question. C libraries ignore an answer without it, and time out."""
    response = dns.message.make_response(query, recursion_available=True)
    response.set_rcode(rcode)
    return EncodedResponse((response.to_wire()[2:],))


def _make_formerr_answer(wire: bytes) -> EncodedResponse:
    """Return a FORMERR answer, built from the query's header because dnspython cannot parse the query."""
    flags = 0x8000 | ((wire[2] & 0x79) << 8) | 0x0080 | int(dns.rcode.FORMERR)
    return EncodedResponse((flags.to_bytes(2, "big") + bytes(8),))


def _add_records_for_name(
    response: dns.message.Message, state: State, dead: Set[str], name: dns.name.Name, rdtype: int, client: Client
) -> tuple[ResolvedAddress, ...] | None:
    """Add the records for `name` to `response` and return its targets, or None if it is not a cluster name."""
    text = _name_to_text(name)
    address = name_resolution.parse_reverse_name(text)
    if address is not None:
        return () if _add_ptr_record(response, state, dead, name, rdtype, address) else None
    service, protocol, host = _split_srv_name(text)
    replicas = bool(service) or rdtype in (dns.rdatatype.SRV, dns.rdatatype.TXT)
    targets = name_resolution.resolve_name(state, dead, host, client, replicas=replicas)
    if targets is None:
        return None
    if service:
        if rdtype in (dns.rdatatype.SRV, dns.rdatatype.ANY):
            _add_srv_records(response, name, targets, service, protocol)
    else:
        _add_host_records(response, name, targets, rdtype)
    if not response.answer:
        _add_soa(response, name)
    return targets


def _add_ptr_record(
    response: dns.message.Message, state: State, dead: Set[str], name: dns.name.Name, rdtype: int, address: str
) -> bool:
    """Add the PTR record for `address`. Returns False if the address does not belong to the cluster."""
    pointer = name_resolution.find_ptr_name(state, dead, address)
    if pointer is None and not in_overlay(state, address):
        return False
    if pointer is None:
        response.set_rcode(dns.rcode.NXDOMAIN)
    elif rdtype in (dns.rdatatype.PTR, dns.rdatatype.ANY):
        _add_rrset(response.answer, name, "PTR", [f"{pointer}."])
    if not response.answer:
        _add_soa(response, name)
    return True


def _name_to_text(name: dns.name.Name) -> str:
    return name.to_text(omit_final_dot=True).lower()


def _split_srv_name(text: str) -> tuple[str, str, str]:
    """Split `_http._tcp.web.local` into http, tcp and web.local. Returns ("", "", text) for any other name."""
    first, _, rest = text.partition(".")
    second, _, rest = rest.partition(".")
    if first.startswith("_") and second in ("_tcp", "_udp") and rest:
        return first[1:], second[1:], rest
    return "", "", text


def _add_host_records(
    response: dns.message.Message, name: dns.name.Name, targets: tuple[ResolvedAddress, ...], rdtype: int
) -> None:
    if rdtype in (dns.rdatatype.A, dns.rdatatype.ANY):
        _add_rrset(response.answer, name, "A", [target.address for target in targets])
    if rdtype in (dns.rdatatype.AAAA, dns.rdatatype.ANY):
        _add_rrset(response.answer, name, "AAAA", [target.address6 for target in targets if target.address6])
    if rdtype in (dns.rdatatype.TXT, dns.rdatatype.ANY):
        _add_rrset(response.answer, name, "TXT", [_format_txt_record(target) for target in targets if target.task_id])
    if rdtype == dns.rdatatype.SRV:
        _add_srv_records(response, name, targets, "", "")


def _format_txt_record(target: ResolvedAddress) -> str:
    ports = ",".join(dict.fromkeys(f"{port.port}/{port.protocol}" for port in islice(target.ports, _MAX_PORTS)))
    if len(ports) > _MAX_TXT_PORTS_BYTES:
        ports = ports[:_MAX_TXT_PORTS_BYTES].rpartition(",")[0] + ",..."
    facts = {"task": target.task_id, "app": target.app, "node": target.node_id, "ports": ports}
    return " ".join(f'"{key}={value}"' for key, value in facts.items() if value)


def _add_srv_records(
    response: dns.message.Message,
    name: dns.name.Name,
    targets: tuple[ResolvedAddress, ...],
    service: str,
    protocol: str,
) -> None:
    """Add an SRV record for each port of `protocol` that matches `service`.

    `service` is a port number, a port's name, or a well-known name such as `http`.

    If `service` is a name that matches no port, or if `service` is empty, all ports of `protocol` are added. An empty
    `protocol` matches TCP and UDP. The targets' addresses go into the additional section.
    """
    number = int(service) if service.isdecimal() else _WELL_KNOWN.get(service)
    ports = [
        (target, port)
        for target in targets
        for port in target.ports
        if target.task_id and protocol in ("", port.protocol)
    ]
    named = [each for each in ports if service and each[1].name == service]
    matching = named or [each for each in ports if number in each[1].numbers]
    if matching or service.isdecimal():
        ports = matching
    ports = [each for _, own in groupby(ports, key=lambda each: each[0].task_id) for each in islice(own, _MAX_PORTS)]
    _add_rrset(
        response.answer,
        name,
        "SRV",
        [f"0 1 {port.port} {name_resolution.make_task_dns_name(target)}." for target, port in ports],
    )
    for target in dict.fromkeys(target for target, _ in ports):
        owner = dns.name.from_text(f"{name_resolution.make_task_dns_name(target)}.")
        _add_rrset(response.additional, owner, "A", [target.address])
        _add_rrset(response.additional, owner, "AAAA", [target.address6] if target.address6 else [])


def _add_rrset(section: list[Any], name: dns.name.Name, rdtype: str, texts: list[str]) -> None:
    if texts:
        section.append(dns.rrset.from_text_list(name, TTL_S, "IN", rdtype, texts))


def _add_soa(response: dns.message.Message, name: dns.name.Name) -> None:
    """Add an SOA record, which limits how long clients cache a negative answer (RFC 2308 §3).

    Each name is its own zone, since the cluster is not authoritative for the domains above it.
    """
    soa = f"ns.local. hostmaster.local. 1 {TTL_S} {TTL_S} {TTL_S} {TTL_S}"
    _add_rrset(response.authority, name, "SOA", [soa])


def encode_answer_variants(response: dns.message.Message, limit: int) -> EncodedResponse:
    """Encode a response as variants of at most `limit` bytes, each starting with a different record.

    Clients use the first record, so this rotation spreads the load.
    """
    variants = []
    for _ in range(min(_MAX_VARIANTS, max((len(rrset) for rrset in response.answer), default=1))):
        try:
            variants.append(response.to_wire(max_size=limit, want_shuffle=False)[2:])
        except dns.exception.TooBig:
            if not response.additional:
                return _encode_truncated_answer(response, limit)
            # Additional records only save further queries: an answer without them is complete (RFC 2181 §9).
            response.additional = []
            return encode_answer_variants(response, limit)
        response.answer = [_rotate_records(rrset) for rrset in response.answer]
    return EncodedResponse(tuple(variants))


def _rotate_records(rrset: dns.rrset.RRset) -> dns.rrset.RRset:
    first, *others = rrset
    return dns.rrset.from_rdata_list(rrset.name, rrset.ttl, [*others, first])


def _encode_truncated_answer(response: dns.message.Message, limit: int) -> EncodedResponse:
    """Encode a truncated answer with as many records as fit in `limit` bytes, a different subset per variant.

    Most clients retry over TCP and get all records. Clients without TCP (musl before 1.2.4, busybox) use the truncated
    answer.
    """
    response.flags |= dns.flags.TC
    response.authority = []
    *aliases, records = response.answer
    response.answer = aliases
    room = limit - len(response.to_wire())
    fitting = room // (_RECORD_BYTES + max(len(record.to_wire()) for record in records))
    if fitting < 1:
        return EncodedResponse((response.to_wire()[2:],))
    variants = []
    for start in range(0, len(records), fitting):
        subset = [records[number % len(records)] for number in range(start, start + fitting)]
        response.answer = [*aliases, dns.rrset.from_rdata_list(records.name, records.ttl, subset)]
        variants.append(response.to_wire(max_size=limit, want_shuffle=False)[2:])
    return EncodedResponse(tuple(variants))
