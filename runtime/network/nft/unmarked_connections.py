"""Build the nftables rules that drop clients of published ports which have not passed DOCKER-USER. Does no I/O.

See `runtime.network.port_restrictions`. The rules are in the table that forwards the ports, so that they outlast a
flush of iptables and return from any other flush together with the forwarding.
"""

from runtime.network.nft import expressions
from runtime.network.nft.load_balancing import LocalOverlayConfig
from runtime.network.nft.ruleset import IPV4, Chain, Expression, Family, Hook
from runtime.network.overlay.marking_rules import PASSED_BIT
from runtime.network.overlay.plan import BRIDGE

_AFTER_IPTABLES = 5
_IS_UNMARKED_CLIENT: tuple[Expression, ...] = (
    {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": "new"}},
    expressions.TRANSLATED,
    expressions.equal({"&": [{"ct": {"key": "mark"}}, PASSED_BIT]}, 0),
    *(expressions.unequal({"meta": {"key": "iifname"}}, link) for link in (BRIDGE, "lo")),
)


def make_dropping_chains(overlay: LocalOverlayConfig, family: Family) -> dict[str, Chain]:
    """Return the chains for connections that the kernel forwards, and for those that it redirects to the daemon."""
    forward, input_ = (Hook("filter", name, _AFTER_IPTABLES) for name in ("forward", "input"))
    if family is not IPV4:
        return {"unmarked_forward": Chain(((*_IS_UNMARKED_CLIENT, expressions.DROP),), forward)}
    # Virtual addresses are translated too, but `overlay.routed_from` decides who reaches them.
    dialed = (
        expressions.unequal(expressions.ORIGINAL_TARGET, expressions.network(overlay.service_range)),
        *(expressions.equal(expressions.ORIGINAL_TARGET, expressions.network(own)) for own in overlay.excluded),
    )
    rules = tuple((*_IS_UNMARKED_CLIENT, each, expressions.DROP) for each in dialed)
    to_daemon = expressions.equal(expressions.TARGET, overlay.gateway)
    return {
        "unmarked_forward": Chain(rules, forward),
        "unmarked_input": Chain(tuple((to_daemon, *rule) for rule in rules), input_),
    }
