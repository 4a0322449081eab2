"""The userspace load balancer, which chooses the backend for each proxied connection. Does no I/O.

It implements the balancing strategies, session affinity, preference for local backends, and circuit breaking.
"""

import hashlib
import math
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
lazy from random import Random

from consensus.model.service import Strategy
from runtime.network.circuit_breaker import CircuitBreaker
from runtime.network.routes import Backend, BalancingPolicy, Route

MAX_STICKY_CLIENTS = 65_536
"""The maximum number of session affinity entries per frontend. The least recently used is evicted first."""


class SmoothRoundRobin:
    """Smooth weighted round-robin, as in nginx: the picks of a backend with a high weight are spread evenly.

    With equal weights it is plain round-robin. `skip` is the number of picks to discard at the start.
    """

    def __init__(self, *, skip: int = 0) -> None:
        self._credit: dict[str, int] = {}
        self._skip = skip

    def drop_all_except(self, keys: set[str]) -> None:
        self._credit = {key: credit for key, credit in self._credit.items() if key in keys}

    def next(self, keys: Sequence[str], weights: Sequence[int]) -> int:
        """Advance the rotation and return the index of the selected key."""
        for _ in range(self._skip % max(1, sum(weights))):
            self._pick_next_index(keys, weights)
        self._skip = 0
        return self._pick_next_index(keys, weights)

    def _pick_next_index(self, keys: Sequence[str], weights: Sequence[int]) -> int:
        best = 0
        for i, (key, weight) in enumerate(zip(keys, weights, strict=True)):
            self._credit[key] = self._credit.get(key, 0) + weight
            if self._credit[key] > self._credit[keys[best]]:
                best = i
        self._credit[keys[best]] -= sum(weights)
        return best


class Balancer:
    """The load balancer of one frontend (a published port or a port of a virtual IP address).

    `first` offsets the start of the rotation. Nodes use different offsets, so that single requests to different nodes
    do not all reach the same backend.
    """

    def __init__(self, rng: Random, *, first: int = 0) -> None:
        self._rng = rng
        self._turns = SmoothRoundRobin(skip=first % 997)
        self._policy = BalancingPolicy()
        self._backends: dict[str, Backend] = {}
        self._weights: dict[str, int] = {}
        self._connections: dict[str, int] = {}
        self._clients: OrderedDict[str, tuple[str, float]] = OrderedDict()
        self.circuit = CircuitBreaker(self._policy.unhealthy_threshold)

    @property
    def policy(self) -> BalancingPolicy:
        return self._policy

    def set_route(self, route: Route) -> None:
        self._policy = route.policy
        self._backends = {backend.task_id: backend for backend in route.backends}
        self._weights = {b.task_id: weight for b, weight in zip(route.backends, route.weights, strict=True)}
        keys = set(self._backends)
        self.circuit.threshold = route.policy.unhealthy_threshold
        self.circuit.drop_all_except(keys)
        self._turns.drop_all_except(keys)

    def has_backend(self, backend: Backend) -> bool:
        """Return whether `backend` is still part of the route."""
        return self._backends.get(backend.task_id) == backend

    def rank_backends(self, client: str, now_s: float, *, local: str = "") -> list[Backend]:
        """Return the backends to try for one connection from `client`, in order of preference.

        The strategy's choice comes first and backends with an open circuit come last. `local` is the id of the node
        to prefer if the policy asks for it.
        """
        usable = [key for key, weight in self._weights.items() if weight > 0]
        closed = [key for key in usable if not self.circuit.is_open(key, now_s)]
        closed_keys = set(closed)
        groups = [closed, [key for key in usable if key not in closed_keys]]
        if self._policy.prefer_local:
            groups = [part for group in groups for part in self._split_by_locality(group, local)]
        keys = [key for group in groups if group for key in self._order_by_strategy(group, client)]
        sticky = self._find_sticky_backend(client, now_s)
        if sticky in closed:
            keys.remove(sticky)
            keys.insert(0, sticky)
        return [self._backends[key] for key in keys]

    def record_success(self, backend: Backend, client: str, now_s: float) -> None:
        """Close the circuit of `backend`, and bind `client` to it if the policy has session affinity."""
        self.circuit.record_success(backend.task_id)
        if self._policy.sticky_s:
            self._clients[client] = (backend.task_id, now_s + self._policy.sticky_s)
            self._clients.move_to_end(client)
            if len(self._clients) > MAX_STICKY_CLIENTS:
                self._clients.popitem(last=False)

    def record_failure(self, backend: Backend, now_s: float) -> None:
        self.circuit.record_failure(backend.task_id, now_s)

    @contextmanager
    def track_connection(self, backend: Backend) -> Iterator[None]:
        """Count a connection to `backend` while the context is open."""
        key = backend.task_id
        self._connections[key] = self._connections.get(key, 0) + 1
        try:
            yield
        finally:
            self._connections[key] -= 1
            if not self._connections[key]:
                del self._connections[key]

    def _split_by_locality(self, keys: list[str], local: str) -> tuple[list[str], list[str]]:
        near = [key for key in keys if self._backends[key].node_id == local]
        return near, [key for key in keys if self._backends[key].node_id != local]

    def _find_sticky_backend(self, client: str, now_s: float) -> str:
        key, until_s = self._clients.get(client, ("", 0.0))
        return key if self._policy.sticky_s and now_s < until_s else ""

    def _order_by_strategy(self, keys: list[str], client: str) -> list[str]:
        """Return `keys` in the order in which to try them, starting with the strategy's choice."""
        match self._policy.strategy:
            case Strategy.RANDOM:
                return sorted(keys, key=lambda key: -self._compute_rendezvous_score(key, self._rng.random()))
            case Strategy.IP_HASH:
                return sorted(
                    keys, key=lambda key: -self._compute_rendezvous_score(key, _hash_to_unit_interval(client, key))
                )
            case Strategy.LEAST_CONNECTIONS:
                loads = [self._connections.get(key, 0) / self._weights[key] for key in keys]
                lowest = min(loads)
                least = [key for key, load in zip(keys, loads, strict=True) if load == lowest]
                pick = self._pick_round_robin_backend(least)
                rest = sorted(zip(loads, keys, strict=True))
                return [pick, *(key for _, key in rest if key != pick)]
            case _:
                pick = self._pick_round_robin_backend(keys)
                at = keys.index(pick)
                return [*keys[at:], *keys[:at]]

    def _pick_round_robin_backend(self, keys: list[str]) -> str:
        return keys[self._turns.next(keys, [self._weights[key] for key in keys])]

    def _compute_rendezvous_score(self, key: str, uniform: float) -> float:
        """Return a backend's score in weighted rendezvous hashing. The highest score wins.

        Each backend wins in proportion to its weight. When a backend is added or removed, the clients of all other
        backends stay on the same backend (Efraimidis and Spirakis 2006).
        """
        return math.log(max(uniform, 1e-300)) / self._weights[key]


def _hash_to_unit_interval(client: str, key: str) -> float:
    digest = hashlib.blake2b(f"{client}|{key}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") / 2**64
