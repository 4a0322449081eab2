"""Builds the configuration of a node's HAProxy from the cluster state, secrets and certificates.

With thousands of routes this would block the event loop for too long, so it runs in a worker thread.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from consensus.log.errors import Unavailable
from consensus.model.certificate import PemBundle
from consensus.model.domain_settings import DomainSettings
from consensus.queries.network.certificates import CertificateIndex
from consensus.store.state import State
from runtime.network.nft.load_balancing import LocalOverlayConfig, is_address_in_ranges
from runtime.network.policy_check import AllowedClients, find_allowed_clients
from runtime.network.routes import Backend
from runtime.proxy.config import (
    BasicAuthAccess,
    Config,
    ListenSettings,
    NodeEnvironment,
    Server,
    build_backend_servers,
    compile_config,
)
from runtime.proxy.forward_auth import make_auth_server_backend_name
from runtime.proxy.haproxy import max_connections, worker_user
from runtime.proxy.htpasswd import parse_users
from runtime.proxy.login_rules import NO_LOGINS, RouteLoginData, collect_logins
from runtime.proxy.login_tokens import derive_login_signing_key
from runtime.proxy.memo import Memo
from runtime.proxy.route_targets import API, RouteTarget


class ProxyNodeFacts(Struct, frozen=True, kw_only=True):
    """The facts about this node that the proxy's configuration needs.

    Attributes:
        addresses: the addresses on which the proxy serves domains.
        api: the URL of this node's API.
        api_socket: the socket on which the API serves its own domain; None if it does not.
        folder: an in-memory folder for all of the proxy's files.
        relay: returns the socket through which the daemon forwards connections to a replica on another node.
        secret: returns the value of a secret, by namespace and reference. Raises LookupError.
        token_key: returns the key for the API's tokens. Raises Unavailable.
    """

    node_id: str
    addresses: tuple[str, ...]
    api: str
    api_socket: Path | None
    folder: Path
    relay: Callable[[Backend], Path]
    secret: Callable[[str, str], bytes]
    token_key: Callable[[], bytes]


class AssembledConfig(Struct, frozen=True, kw_only=True):
    """The proxy's configuration with its certificates.

    Attributes:
        certificates: the contents of the certificate files, by file name.
        relayed: the replicas to which the daemon must forward connections.
        problems: why some routes reject their clients, as pairs of domain and reason.
        digests: for each route (`RouteTarget`), a hash of the inputs that HAProxy may reject: its settings, users and
            certificate.
        logins: who may access the routes that require a login to the cluster.
    """

    config: Config
    certificates: Mapping[str, str]
    relayed: Sequence[Backend]
    problems: Sequence[tuple[str, str]]
    digests: Mapping[str, bytes]
    logins: RouteLoginData


def assemble_config(
    node: ProxyNodeFacts,
    state: State,
    targets: Sequence[RouteTarget],
    *,
    settings: DomainSettings,
    opened: frozenset[int],
    overlay: LocalOverlayConfig | None,
    bundles: Mapping[str, PemBundle],
    refused: Mapping[bytes, str],
    floating: tuple[str, ...] = (),
    memo: Memo | None = None,
) -> AssembledConfig:
    """Build the proxy's configuration and collect its certificates.

    Args:
        opened: which of the HTTP and HTTPS ports can be opened.
        overlay: this node's part of the overlay network; None if the node is not in it.
        bundles: the issued certificates, by their keys in the state.
        refused: why HAProxy rejected routes, keyed by `AssembledConfig.digests`. These routes are omitted.
        floating: the floating IP addresses on which the proxy listens in addition to the addresses of `node`.
    """
    memo = memo or Memo()
    served, certificates = _collect_certificate_files(state, targets, bundles, memo)
    access = {target.name: _load_basic_auth(node, target) for target in targets if target.route.basic_auth is not None}
    tenants = dict(state.tenant_by_namespace.items())
    digests, completed = dict[str, bytes](), list[RouteTarget]()
    addresses, relayed = dict[str, dict[str, str]](), list[Backend]()
    for given in targets:
        name, certificate = given.name, certificates.get(served.get(given.name, ""), "")
        arguments = node, given, access.get(name), certificate, tenants.get(given.namespace), overlay
        target, digests[name], own_addresses, own_relayed = memo.call(name, _prepare_route_target, *arguments)
        if not target.problem and digests[name] in refused:
            target = replace(target, problem=refused[digests[name]])
        completed.append(target)
        addresses |= own_addresses
        relayed += own_relayed
    targets = completed
    row = state.nodes.get(node.node_id)
    logins = _collect_login_rules(node, state, targets, settings)
    config = compile_config(
        targets,
        listening=ListenSettings(
            addresses=node.addresses,
            floating=floating,
            http_port=settings.http_port if settings.http_port in opened else None,
            https_port=settings.https_port if settings.https_port in opened else None,
            public_https_port=settings.https_port,
            trusted_proxies=tuple(map(str, settings.trusted_proxy_networks)),
        ),
        surroundings=NodeEnvironment(
            folder=node.folder,
            api=node.api,
            api_socket=node.api_socket,
            own_address="127.0.0.1" if row is None else row.facts.address,
            relayed=overlay is None and len(state.nodes) > 1,
            run_as=worker_user(),
            max_connections=max_connections(),
        ),
        served=served,
        access=access,
        addresses=addresses,
        clients=_find_allowed_clients(state, targets),
        logins=logins,
        memo=memo,
    )
    memo.evict_all_except(digests.keys() | bundles.keys())
    problems = [(each.route.domain, f"route {each.route.path} is left out: {each.problem}") for each in config.left_out]
    problems += [
        (each.route.domain, each.verifier.problem) for each in targets if each.verifier and each.verifier.problem
    ]
    problems += [
        (target.route.domain, access[target.name].problem)
        for target in targets
        if target.name in access and access[target.name].problem
    ]
    if logins.problem:
        problems += [(each.route.domain, f"login: {logins.problem}") for each in targets if each.route.login_groups]
    return AssembledConfig(
        config=config, certificates=certificates, relayed=relayed, problems=problems, digests=digests, logins=logins
    )


def assemble_backend_servers(
    node: ProxyNodeFacts, targets: Sequence[RouteTarget], overlay: LocalOverlayConfig | None
) -> dict[str, dict[str, Server]]:
    """Return the HAProxy backend servers of the routes `targets`, as in `Config.servers`. Raises Unencodable."""
    addresses, _ = _map_replica_addresses(node, targets, overlay)
    return {
        name: own for target in targets for name, own in build_backend_servers(target, addresses, node.folder).items()
    }


def _prepare_route_target(
    node: ProxyNodeFacts,
    target: RouteTarget,
    access: BasicAuthAccess | None,
    certificate: str,
    tenant: str | None,
    overlay: LocalOverlayConfig | None,
) -> tuple[RouteTarget, bytes, dict[str, dict[str, str]], list[Backend]]:
    """Compute the cacheable inputs for one route's configuration.

    Returns four values: the route with its tenant filled in, a hash of its inputs, its replicas' addresses, and the
    replicas that HAProxy can reach only through the daemon.
    """
    completed = target if tenant == target.tenant else replace(target, tenant=tenant)
    return completed, _hash_route_inputs(target, access, certificate), *_map_replica_addresses(node, [target], overlay)


def _collect_login_rules(
    node: ProxyNodeFacts, state: State, targets: Iterable[RouteTarget], settings: DomainSettings
) -> RouteLoginData:
    routes = [target.route for target in targets if target.route.login_groups]
    if not routes:
        return NO_LOGINS
    if not settings.api:
        return RouteLoginData(problem="the dashboard has no domain at which users could log in (`domains.api`)")
    try:
        return collect_logins(state, routes, key=derive_login_signing_key(node.token_key()), domain=settings.api)
    except Unavailable as error:
        return RouteLoginData(problem=str(error))


def _hash_route_inputs(target: RouteTarget, access: BasicAuthAccess | None, certificate: str) -> bytes:
    users = [(user.name, user.hash) for user in access.users] if access else []
    return hashlib.blake2s(ascii((target.name, target.route, users, certificate)).encode()).digest()


def _collect_certificate_files(
    state: State, targets: Iterable[RouteTarget], bundles: Mapping[str, PemBundle], memo: Memo
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the certificate file name for each route, and the contents of those files by name."""
    choice, served, files = CertificateIndex(state.certificates), dict[str, str](), dict[str, str]()
    for target in targets:
        if target.app == API:
            key = choice.find_api_certificate(target.route.domain)
        else:
            key = choice.find_route_certificate(target.namespace, target.route.domain, target.route.tls)
        if key is None or (bundle := bundles.get(key)) is None:
            continue
        name, files[name] = memo.call(key, _make_certificate_file, key, bundle)
        served[target.name] = name
    return served, files


def _make_certificate_file(key: str, bundle: PemBundle) -> tuple[str, str]:
    """Return the name and the contents of a certificate's PEM file.

    Empty lines are removed, because they would terminate the HAProxy command that updates the certificate.
    """
    name = f"certificate-{hashlib.blake2s(key.encode(), digest_size=8).hexdigest()}.pem"
    return name, "\n".join(line for line in f"{bundle.chain}\n{bundle.key}".splitlines() if line) + "\n"


def _load_basic_auth(node: ProxyNodeFacts, target: RouteTarget) -> BasicAuthAccess:
    reference = target.route.basic_auth or ""
    try:
        return BasicAuthAccess(parse_users(node.secret(target.namespace, reference)))
    except LookupError as error:
        return BasicAuthAccess(problem=str(error.args[0] if error.args else error))
    except ValueError as error:
        return BasicAuthAccess(problem=f"secret {reference}: {error}")


def _map_replica_addresses(
    node: ProxyNodeFacts, targets: Iterable[RouteTarget], overlay: LocalOverlayConfig | None
) -> tuple[dict[str, dict[str, str]], list[Backend]]:
    """Return each replica's address, by route and task id, and the replicas that the daemon must relay to."""
    relayed: list[Backend] = []
    addresses: dict[str, dict[str, str]] = {}
    groups: dict[str, Sequence[Backend]] = {}
    for target in targets:
        groups[target.name] = [replica.backend for replica in target.replicas]
        if target.verifier is not None:
            groups[make_auth_server_backend_name(target)] = target.verifier.backends
    for name, backends in groups.items():
        own = addresses[name] = {}
        for backend in backends:
            if backend.node_id == node.node_id or (
                overlay is not None and is_address_in_ranges(backend.address, overlay.ranges)
            ):
                own[backend.task_id] = f"{backend.address}:{backend.port}"
            else:
                relayed.append(backend)
                own[backend.task_id] = f"unix@{node.relay(backend)}"
    return addresses, relayed


def _find_allowed_clients(state: State, targets: Iterable[RouteTarget]) -> dict[str, AllowedClients]:
    if not state.network_policies:
        return {}
    return {
        target.name: find_allowed_clients(state, [replica.backend for replica in target.replicas])
        for target in targets
        if target.app != API
    }
