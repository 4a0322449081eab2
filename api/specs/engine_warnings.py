"""Warnings about spec settings that container engines ignore or treat in unexpected ways."""

from collections.abc import Iterable

from api.dispatch.call import Call
from api.specs.port_warnings import warn_of_host_mode_ports
from api.views.network_restriction_warnings import warn_of_unenforceable_restrictions
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import ConditionKind, NodeStatus
from consensus.model.process_engine_support import PROCESS, list_ignored_by_process_engine
from consensus.model.published_port import PublishedPort
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.network.domains import get_domain_ports
from consensus.queries.unrunnable_images import explain_unrunnable_image


def list_engine_warnings(call: Call, spec: WorkloadSpec) -> list[str]:
    """Return the engine, placement and port warnings for running `spec` on the current nodes."""
    ignored = [*warn_of_ignored_settings(call, [spec]), *warn_of_unenforceable_restrictions(call.state, [spec])]
    of_ports = [*warn_of_domain_port_conflicts(call, [spec]), *warn_of_host_mode_ports(call.state, [spec])]
    of_image = filter(None, [explain_unrunnable_image(call.state, spec)])
    return [*of_image, *_warn_of_secret_env_variables(call, spec), *ignored, *of_ports]


def warn_of_domain_port_conflicts(call: Call, specs: Iterable[WorkloadSpec]) -> list[str]:
    """Warn if an app or a service publishes a port that the nodes need for serving domains.

    The check applies only if one of `specs` has a route with a domain.
    """
    apps = {(spec.namespace, strip_namespace(spec.name)): spec for spec in specs if isinstance(spec, AppSpec)}
    if not any(spec.routes for spec in apps.values()):
        return []

    def find_lasting_publisher(port: int) -> str | None:
        """Return the app that will still publish `port` after this change, if any.

        The cluster state still lists the ports that this change removes.
        """
        key = call.state.find_app_publishing_port(PublishedPort(port, "tcp"))
        app = None if key is None else call.state.apps.get(key)
        coming = None if app is None else apps.get((app.spec.namespace, strip_namespace(app.name)))
        return key if coming is None or (port, "tcp") in coming.published_addresses else None

    return [
        f"routes: the nodes cannot serve domains on port {port}, because {noun} publishes it"
        for port in get_domain_ports(call.state)
        for noun, publisher in (
            ("an app", find_lasting_publisher(port)),
            ("a service", call.state.service_by_host_port.get((port, "tcp"))),
        )
        if publisher is not None
    ]


def warn_of_ignored_settings(call: Call, specs: Iterable[WorkloadSpec]) -> list[str]:
    """Return warnings about settings that the engines of some nodes ignore."""
    specs = list(specs)
    nodes = [node for node in call.state.nodes.values() if node.status is not NodeStatus.LEFT]
    warnings = []
    if any(node.facts.engine == PROCESS for node in nodes):
        names = dict.fromkeys(name for spec in specs for name in list_ignored_by_process_engine(spec))
        warnings += [f"{name} has no effect on nodes with the process engine" for name in names]
    unlimited = any(node.condition(ConditionKind.NO_MEMORY_LIMITS) for node in nodes if node.conditions)
    resources = [spec.resources for spec in specs]
    resources += [side.resources for spec in specs for side in (*spec.init_containers, *spec.sidecars)]
    if unlimited and any(each.memory_limit_bytes for each in resources):
        warnings.append("memory_limit is not enforced on nodes with the condition no_memory_limits")
    return warnings


def _warn_of_secret_env_variables(call: Call, spec: WorkloadSpec) -> list[str]:
    """Warn about secrets passed as environment variables, which container engines store on disk."""
    variables = sorted(
        {
            strip_namespace(mount.name)
            for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, "secrets")
            if mount.env is not None
        }
    )
    if not variables or all(node.facts.engine == PROCESS for node in call.state.nodes.values()):
        return []
    return [
        f"secret {name!r} is an environment variable, which the container engine stores on the node's disk;"
        " a file is only in memory"
        for name in variables
    ]
