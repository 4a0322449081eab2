"""Finds the network connections that break when a stack adopts a running docker compose project.

A stack's containers join the cluster's networks instead of Docker's. They can therefore resolve a neighbour (a
container outside the project) by name only after the neighbour has been adopted too, so this module also suggests an
order for adopting connected projects. Docker does not record which containers communicate, so every shared network
counts as a connection.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.traefik.service_detection import runs_traefik
from api.stacks.adoption.data_copy_plan import ReplacementContainer
from consensus.model.app_spec import AppSpec
from runtime.adoption.inspect_output import extract_host_tokens, get_value_at_dotted_path
from runtime.adoption.inventory import ProjectContainer, ProjectSurvey

ALLOW_DISCONNECT_FLAG = "--allow-disconnect"
_PROXY_IMAGES = re.compile(r"nginx|caddy|traefik|haproxy|httpd|swag|cloudflared|envoy")
_DATASTORE_IMAGES = re.compile(
    r"postgres|postgis|mysql|mariadb|mongo|redis|valkey|memcached|rabbitmq|minio|influxdb|search"
)
_HOST_NAMES = ("host.docker.internal", "host.containers.internal", "172.17.0.1")
_WEB_URL = re.compile(r"(?:https?|wss?)://\S+")


def list_broken_connection_refusals(
    survey: ProjectSurvey,
    successors: Mapping[str, ReplacementContainer],
    stacks_by_network: Mapping[str, Collection[str]],
    node_address: str,
) -> list[DeployNote]:
    """Return a refusal for each connection between containers that the adoption would break.

    `stacks_by_network` maps each cluster network to the other stacks in it.
    """
    # The stack also starts the services that are stopped now.
    own = [each for each in survey.containers if each.is_running or each.service.lower() in successors]
    others = [each for each in survey.neighbours if each.is_running and not each.stack]
    return [
        *_check_shared_networks(own, others),
        *_check_joined_namespaces_and_links(own, others),
        *_check_host_network_traefik(survey, own, others),
        *_check_undeclared_networks(own, others, successors, stacks_by_network),
        *_check_host_port_connections(survey, own, successors, node_address),
    ]


def warn_about_stopped_neighbours(survey: ProjectSurvey, adopted: Collection[str]) -> Iterator[DeployNote]:
    """Warn about stopped containers that will be unable to reach the stack when they next start.

    Containers of the already `adopted` projects are skipped.
    """
    stopped = [each for each in survey.neighbours if not (each.is_running or each.stack or each.project in adopted)]
    for network in sorted({name for each in survey.containers for name in each.networks}):
        if names := [each.name for each in stopped if network in each.networks]:
            yield DeployNote(
                f"networks.{network}", f"the stopped containers {', '.join(names)} will not reach the stack"
            )


def order_connected_projects(own: Sequence[ProjectContainer], others: Sequence[ProjectContainer]) -> list[str]:
    """Return the order in which to adopt a project and all projects that share networks with it.

    `own` holds the project's containers. Returns [] if no other project is connected.

    Servers come before their clients and proxies last, since many programs exit if a name does not resolve at their
    start. A client is recognised by variables or arguments that name the server.
    """
    group, left = list(own), [each for each in others if each.project]
    while joined := {
        _get_project_key(each) for each in left if any(each.networks.keys() & it.networks for it in group)
    }:
        group += [each for each in left if _get_project_key(each) in joined]
        left = [each for each in left if _get_project_key(each) not in joined]
    members: dict[tuple[str, str], list[ProjectContainer]] = defaultdict(list)
    for each in group:
        members[_get_project_key(own[0] if each in own else each)].append(each)
    needs = {
        key: {other for other in members if other != key and _is_client_of(clients, members[other])}
        for key, clients in members.items()
    }
    order: list[tuple[str, str]] = []
    while waiting := sorted(members.keys() - set(order), key=lambda key: (_rank_for_adoption_order(members[key]), key)):
        order.append(next((key for key in waiting if needs[key] <= set(order)), waiting[0]))
    names = [name for name, _ in order]
    return [name if names.count(name) == 1 else f"{name} in {folder}" for name, folder in order] if order[1:] else []


def _get_project_key(container: ProjectContainer) -> tuple[str, str]:
    return container.project, container.directory


def _is_client_of(clients: Sequence[ProjectContainer], servers: Sequence[ProjectContainer]) -> bool:
    local = {name for each in clients for names in each.networks.values() for name in names}
    return any(
        name in client.mentions and name not in local
        for client in clients
        for server in servers
        for network in client.networks.keys() & server.networks
        for name in server.networks[network]
    )


def _rank_for_adoption_order(containers: Sequence[ProjectContainer]) -> int:
    """Return 0 for a project of databases, 2 for a proxy, and 1 for any other."""
    if any(
        {80, 443}.intersection(each.ports) or (each.ports and _PROXY_IMAGES.search(each.image)) for each in containers
    ):
        return 2
    return 0 if all(_DATASTORE_IMAGES.search(each.image) for each in containers) else 1


def _format_container_names(containers: Sequence[ProjectContainer]) -> str:
    return ", ".join(f"{each.name} (project {each.project})" if each.project else each.name for each in containers)


def _check_shared_networks(own: Sequence[ProjectContainer], others: Sequence[ProjectContainer]) -> Iterator[DeployNote]:
    cut, connected = [], []
    for network in sorted({name for each in own for name in each.networks}):
        if members := [each for each in others if network in each.networks]:
            names = ", ".join(each.name for each in own if network in each.networks)
            cut.append(f"on network {network}, {names} would be disconnected from {_format_container_names(members)}")
            connected += members
    if not cut:
        return
    ways = []
    if order := order_connected_projects(own, others):
        ways.append(
            f"Adopt these projects one right after another, each with {ALLOW_DISCONNECT_FLAG}, in this"
            f" order: {', '.join(order)}. They"
            " reach each other again as stacks (`hivemind help move-in`)"
        )
    if proxies := sorted({each.name for each in connected if runs_traefik(each.image)}):
        ways.append(
            f"Routes replace Traefik's Docker labels, so stop {', '.join(proxies)} first instead of adopting it"
        )
    if single := sorted({each.name for each in connected if not each.project}):
        ways.append(
            f"Only compose projects can be adopted, so start {', '.join(single)} from a compose file and adopt that,"
            f" too; or connect through a published port, and pass {ALLOW_DISCONNECT_FLAG}"
        )
    yield DeployNote("networks", f"{', and '.join(cut)}. {'. '.join(ways)}", refused=True)


def _check_joined_namespaces_and_links(
    own: Sequence[ProjectContainer], others: Sequence[ProjectContainer]
) -> Iterator[DeployNote]:
    for user, target in (pair for one in own for other in others for pair in ((one, other), (other, one))):
        if any(text == target.name or (len(text) >= 12 and target.engine_id.startswith(text)) for text in user.joins):
            text = (
                f"{user.name} would lose {target.name}, whose namespace or link it uses. Make both services of one"
                f" project, with `network_mode: service:NAME` or a shared network; or pass {ALLOW_DISCONNECT_FLAG}"
            )
            yield DeployNote(f"services.{(user if user in own else target).service}", text, refused=True)


def _check_host_network_traefik(
    survey: ProjectSurvey, own: Sequence[ProjectContainer], others: Sequence[ProjectContainer]
) -> Iterator[DeployNote]:
    """Yield a refusal for each container that would lose its route from a host-network Traefik.

    In the host's network, Traefik reaches the containers of all networks, and discovers them by their labels.
    """
    proxies = [each for each in others if runs_traefik(each.image) and not each.networks]
    for each in own if proxies else ():
        labels = get_value_at_dotted_path(survey.inspections[each.engine_id].container, "Config.Labels") or {}
        if any(name.startswith("traefik.") for name in labels) and labels.get("traefik.enable") != "false":
            text = (
                f"{_format_container_names(proxies)} would lose its route to {each.name}. Stop Traefik"
                " first, so that the labels"
                f" become routes of the stack (`hivemind help move-in`); or pass {ALLOW_DISCONNECT_FLAG}"
            )
            yield DeployNote(f"services.{each.service}", text, refused=True)


def _check_undeclared_networks(
    own: Sequence[ProjectContainer],
    others: Sequence[ProjectContainer],
    successors: Mapping[str, ReplacementContainer],
    stacks_by_network: Mapping[str, Collection[str]],
) -> Iterator[DeployNote]:
    """Yield a refusal for each shared Docker network that a container has joined but the compose file omits.

    This happens after `docker network connect`.
    """
    for each in own:
        if (new := successors.get(each.service.lower())) is None:
            continue
        for network in sorted(each.networks.keys() - set(new.workload.networks)):
            peers = [other.name for other in others if network in other.networks]
            peers += [f"stack {stack}" for stack in sorted(stacks_by_network.get(network, ()))]
            if peers:
                text = (
                    f"{each.name} is in network {network}, and the file omits it, so the service would never reach"
                    f" {', '.join(peers)}. Add it as an external network, or pass {ALLOW_DISCONNECT_FLAG}"
                )
                yield DeployNote(f"services.{each.service}.networks", text, refused=True)


def _check_host_port_connections(
    survey: ProjectSurvey,
    own: Sequence[ProjectContainer],
    successors: Mapping[str, ReplacementContainer],
    node_address: str,
) -> Iterator[DeployNote]:
    """Yield a refusal for each service that connects to another service through a published host port.

    The stack opens its host ports only after all services are up.
    """
    for each in {each.service: each for each in own}.values():
        if (new := successors.get(each.service.lower())) is None:
            continue
        spec, container = new.workload, new.container
        texts = [*container.env.values(), *(container.command or ()), *(container.args or ())]
        endpoints = (
            get_value_at_dotted_path(survey.inspections[each.engine_id].container, "NetworkSettings.Networks") or {}
        )
        hosts = {*_HOST_NAMES, *(endpoint.get("Gateway") for endpoint in endpoints.values())}
        hosts |= {name for name, address in spec.extra_hosts.items() if address in ("host-gateway", node_address)}
        hosts |= {"localhost", "127.0.0.1"} if spec.network_mode == "host" else set()
        words = extract_host_tokens(texts)
        # An HTTP or WebSocket URL with the node's address is usually meant for browsers.
        if hosts.isdisjoint(words) and node_address not in extract_host_tokens(
            _WEB_URL.sub("", text) for text in texts
        ):
            continue
        servers = {other.workload.name: other.workload for other in successors.values() if other.workload is not spec}
        for server in servers.values():
            for port in server.ports if isinstance(server, AppSpec) else ():
                if port.host_port and str(port.host_port) in words:
                    # Service names do not resolve in the host's network.
                    first = "Remove its `network_mode` and use" if spec.network_mode == "host" else "Use"
                    text = (
                        f"seems to reach {server.name} through the host's port {port.host_port}, which stays closed"
                        f" until all services are up. {first} the address {server.name}:{port.container_port} in the"
                        f" file, or pass {ALLOW_DISCONNECT_FLAG} if the service starts without that connection"
                    )
                    yield DeployNote(f"services.{each.service}", text, refused=True)
