"""Expand short DNS names with the host's search domains, on behalf of containers. Does no I/O.

Containers get no search domains of their own: their C libraries would ask for `web.corp.example` before the cluster
name `web`, or would never search (musl with `ndots:0`, which Docker sets). So they ask for the short name, and the
resolver searches the domains when it is not a cluster name.
"""

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rdatatype
import dns.rrset

from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.responses import HEADER_BYTES

_ADDRESS_TYPES = (dns.rdatatype.A, dns.rdatatype.AAAA)
"""The types that getaddrinfo queries. Other queries, such as for the NS records of `com`, mean the exact name."""


def list_search_names(query: dns.message.Message, conf: ResolvConf) -> list[dns.name.Name]:
    """Return the names to try in order until one exists: the queried name and its search domain expansions."""
    (question,) = query.question
    dots = len(question.name.labels) - 2
    if question.rdtype not in _ADDRESS_TYPES or dots < 0 or dots >= max(1, conf.ndots):
        return [question.name]
    expanded = []
    for domain in conf.search:
        try:
            expanded.append(question.name.relativize(dns.name.root) + dns.name.from_text(domain))
        except dns.exception.DNSException:
            # The domain is malformed, or the whole name is too long.
            continue
    return [question.name, *expanded] if dots >= conf.ndots else [*expanded, question.name]


def replace_query_name(query: bytes, old: dns.name.Name, new: dns.name.Name) -> bytes:
    """Return the encoded query with the name `old` replaced by `new`."""
    return query[:HEADER_BYTES] + _encode_name(new) + query[HEADER_BYTES + len(_encode_name(old)) :]


def _encode_name(name: dns.name.Name) -> bytes:
    return b"".join(bytes([len(label)]) + label for label in name.labels)


def wrap_answer_in_cname(query: dns.message.Message, answer: bytes) -> dns.message.Message:
    """Convert the answer for an expanded name into an answer to the original `query`.

    The queried name becomes an alias (CNAME, RFC 1034 §3.6.2) of the expanded name.

    Raises:
        DNSException: `answer` cannot be parsed.
    """
    found = dns.message.from_wire(answer, ignore_trailing=True)
    response = dns.message.make_response(query, recursion_available=True)
    response.set_rcode(found.rcode())
    response.flags |= found.flags & dns.flags.TC
    ttl = min((rrset.ttl for rrset in (*found.answer, *found.authority)), default=0)
    expanded = found.question[0].name.to_text()
    response.answer = [dns.rrset.from_text(query.question[0].name, ttl, "IN", "CNAME", expanded), *found.answer]
    response.authority = list(found.authority)
    return response
