"""Network policies with Kubernetes semantics.

A container that no policy selects may accept and open any connection. Once a policy selects the container, only
connections allowed by some policy can pass. Ingress and egress are evaluated separately.

A policy with a namespace applies to the containers in that namespace, and its selectors default to that namespace. In a
policy without a namespace, selectors match containers in all namespaces.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from consensus.model.address_validation import find_cidr_problems
from consensus.model.namespace import NAME_PATTERN, Name
from consensus.model.workload import PortNumber

Direction = Literal["ingress", "egress"]


class PortRange(Struct, frozen=True, forbid_unknown_fields=True):
    """An inclusive range of ports from `port_min` to `port_max`. ICMP has no ports.

    If `port_max` is omitted, only `port_min` matches. If both are omitted, all ports match.
    """

    protocol: Annotated[str, Meta(pattern=r"(?i)^(tcp|udp|icmp)$")] = "TCP"
    port_min: PortNumber | None = None
    port_max: PortNumber | None = None

    @property
    def bounds(self) -> tuple[int, int] | None:
        """The (first, last) port of the range, or None if all ports match."""
        if self.port_min is None:
            return None if self.port_max is None else (1, self.port_max)
        return self.port_min, self.port_max or self.port_min

    def has(self, protocol: str, port: int) -> bool:
        if self.protocol.lower() != protocol:
            return False
        return self.bounds is None or self.bounds[0] <= port <= self.bounds[1]


_ALL_NAMESPACES = "*"
NAMESPACE_LABEL = "kubernetes.io/metadata.name"


class LabelExpression(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A condition on the label `key`, as in Kubernetes' `matchExpressions`.

    `In` and `NotIn` compare the label with `values`. `Exists` and `DoesNotExist` test for its presence. `NotIn` also
    matches containers without the label.
    """

    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"]
    values: list[str] = field(default_factory=list)

    def holds(self, labels: Mapping[str, str]) -> bool:
        match self.operator:
            case "In":
                return labels.get(self.key) in self.values
            case "NotIn":
                return labels.get(self.key) not in self.values
            case "Exists":
                return self.key in labels
            case "DoesNotExist":
                return self.key not in labels


class Selector(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Selects the containers that match all `labels` and `expressions`. An empty selector matches all.

    The label `app` is the name of the container's app, unless the app sets that label itself. In expressions, the label
    `kubernetes.io/metadata.name` is the container's namespace.

    Attributes:
        namespace: by default the policy's namespace. `*` means all namespaces.
    """

    labels: dict[str, str] = field(default_factory=dict)
    namespace: Annotated[str, Meta(pattern=rf"^\*$|{NAME_PATTERN}")] | None = None
    expressions: list[LabelExpression] = field(default_factory=list)

    def with_default_namespace(self, namespace: str | None) -> Selector:
        """Return the selector with its namespace defaulted to `namespace`, the namespace of its policy."""
        return self if self.namespace is not None or namespace is None else replace(self, namespace=namespace)

    @property
    def only_namespace(self) -> str | None:
        """The namespace to which the selector is limited, or None."""
        return None if self.namespace == _ALL_NAMESPACES else self.namespace

    def selects(self, labels: Mapping[str, str], namespace: str) -> bool:
        if self.namespace not in (None, _ALL_NAMESPACES, namespace):
            return False
        if not all(labels.get(key) == value for key, value in self.labels.items()):
            return False
        if not self.expressions:
            return True
        known = {**labels, NAMESPACE_LABEL: namespace}
        return all(expression.holds(known) for expression in self.expressions)

    def problems(self, path: str) -> Iterator[tuple[str, str]]:
        for i, expression in enumerate(self.expressions):
            if expression.operator in ("In", "NotIn") and not expression.values:
                yield f"{path}.expressions[{i}].values", f"expected at least one for {expression.operator}"
            elif expression.operator in ("Exists", "DoesNotExist") and expression.values:
                yield f"{path}.expressions[{i}].values", f"expected none for {expression.operator}"


class Peer(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The remote end of a connection. Exactly one of `ip_block` (a CIDR range) and `selector` is set."""

    ip_block: str | None = None
    selector: Selector | None = None


class IngressRule(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, rename={"peers": "from"}):
    """Allows connections to `ports` from the peers in `from`. An empty list allows all ports, or all peers."""

    ports: list[PortRange] = field(default_factory=list)
    peers: list[Peer] = field(default_factory=list)


class EgressRule(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, rename={"from_": "from"}):
    """Allows connections to `ports` of the peers in `to`. An empty list allows all ports, or all peers.

    `from` is an alias for `to`; only one of the two may be given.
    """

    ports: list[PortRange] = field(default_factory=list)
    to: list[Peer] = field(default_factory=list)
    from_: list[Peer] = field(default_factory=list)

    @property
    def peers(self) -> list[Peer]:
        return [*self.to, *self.from_]


Rule = IngressRule | EgressRule


class NetworkPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A network policy.

    Attributes:
        policy_types: the directions in which the selected containers' traffic is denied unless a rule allows it. By
            default ingress, plus egress if there are egress rules.
        traffic_logging: whether the nodes log new connections.
        encryption_required: whether the overlay network must stay encrypted while the policy exists.
    """

    name: Name
    namespace: Name | None = None
    labels: dict[str, str] = field(default_factory=dict)
    description: str = ""
    selector: Selector = Selector()
    ingress_rules: list[IngressRule] = field(default_factory=list)
    egress_rules: list[EgressRule] = field(default_factory=list)
    policy_types: list[Direction] | None = None
    encryption_required: bool = False
    traffic_logging: bool = False

    @property
    def as_cluster_wide(self) -> NetworkPolicy:
        """The equivalent cluster-wide policy, with this policy's namespace moved into its selectors."""
        if self.namespace is None:
            return self

        def explicit(peers: list[Peer]) -> list[Peer]:
            return [
                peer
                if peer.selector is None
                else replace(peer, selector=peer.selector.with_default_namespace(self.namespace))
                for peer in peers
            ]

        return replace(
            self,
            namespace=None,
            selector=self.selector.with_default_namespace(self.namespace),
            ingress_rules=[replace(rule, peers=explicit(rule.peers)) for rule in self.ingress_rules],
            egress_rules=[
                replace(rule, to=explicit(rule.to), from_=explicit(rule.from_)) for rule in self.egress_rules
            ],
        )

    def denies_by_default(self, direction: Direction) -> bool:
        """Return whether the policy denies traffic in this direction unless a rule allows it."""
        if self.policy_types is not None:
            return direction in self.policy_types
        return direction == "ingress" or bool(self.egress_rules)

    def rules(self, direction: Direction) -> Sequence[Rule]:
        """Return the rules for this direction, or an empty list if the policy does not restrict it."""
        if not self.denies_by_default(direction):
            return []
        return self.ingress_rules if direction == "ingress" else self.egress_rules

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        if self.namespace is not None and self.selector.namespace not in (None, self.namespace):
            yield "selector.namespace", f"expected none: the policy is about containers in {self.namespace!r}"
        yield from self.selector.problems("selector")
        for i, rule in enumerate(self.ingress_rules):
            yield from _rule_problems(f"ingress_rules[{i}]", rule.ports, {"from": rule.peers})
        for i, egress in enumerate(self.egress_rules):
            path = f"egress_rules[{i}]"
            yield from _rule_problems(path, egress.ports, {"to": egress.to, "from": egress.from_})
            if egress.to and egress.from_:
                yield path, "expected peers in either to or from, got both"
        for direction, rules in (("ingress", self.ingress_rules), ("egress", self.egress_rules)):
            if rules and self.policy_types is not None and direction not in self.policy_types:
                yield "policy_types", f"expected {direction} in the list, because the policy has {direction}_rules"


def _rule_problems(path: str, ports: list[PortRange], peers: Mapping[str, list[Peer]]) -> Iterator[tuple[str, str]]:
    for i, port in enumerate(ports):
        if port.bounds is not None and port.bounds[0] > port.bounds[1]:
            yield f"{path}.ports[{i}].port_max", f"expected at least port_min ({port.port_min}), got {port.port_max}"
        if port.bounds is not None and port.protocol.lower() == "icmp":
            yield f"{path}.ports[{i}].port_min", "ICMP has no ports"
    for name, peers_in_field in peers.items():
        for i, peer in enumerate(peers_in_field):
            where = f"{path}.{name}[{i}]"
            if (peer.ip_block is None) == (peer.selector is None):
                yield where, "expected either ip_block or selector"
            elif peer.selector is not None:
                yield from peer.selector.problems(f"{where}.selector")
            elif peer.ip_block is not None:
                yield from find_cidr_problems(f"{where}.ip_block", peer.ip_block, strict=True)
