"""The stored state of apps. Their specs, which users write, are in `app_spec`."""

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec, Port
from consensus.model.autoscale import Autoscaled
from consensus.model.domain_page import DomainPage


class Revision(Struct, frozen=True):
    """An entry in an app's revision history.

    `number` counts from 1, `revision` is the key of the stored spec, and `reason` is a single line.
    """

    number: int
    revision: int
    created_at_s: float
    reason: str = ""


def revision_to_log_index(revision: int) -> int:
    """Return the Raft log index at which a revision's spec was stored. See `Draft.put_spec` for negative revisions."""
    return revision if revision > 0 else -revision // 64


class Standby(Struct, frozen=True):
    """The second, complete set of replicas in a blue-green deployment, which gets no requests.

    If `until_s` is None, this is the new set. Otherwise it is the old set, which is kept until that time (Unix seconds;
    0 means remove it now).
    """

    revision: int
    replicas: int
    until_s: float | None = None


class StoppedApp(Struct, frozen=True, kw_only=True):
    """The record of a stopped app. It is a separate row, because no more fields may be added to `App`.

    Attributes:
        replicas: the replica count that a start restores. A global app instead gets one replica on each eligible node.
        by_spec: whether the app was stopped by a new spec with zero replicas. Starting its stack then does not start
            it.
    """

    app: str
    replicas: int
    by_spec: bool = False


class ObservedPorts(Struct, frozen=True, kw_only=True):
    """The TCP ports on which a serving replica of an app last listened. New replicas are expected to open them.

    `declared` is the subset that the replica's spec named.
    """

    app: str
    ports: tuple[int, ...]
    declared: tuple[int, ...] = ()


class App(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stored state of an app.

    Attributes:
        spec: the current spec. During a deployment, it stays the old spec until the new one is promoted. Its `replicas`
            is the currently desired count.
        revision: the log index at which `spec` was stored.
        generation: increases with each change that needs new replicas, such as a restart. The leader replaces the tasks
            of older generations.
        rollout: the id of the deployment in progress, or "".
        failed_rollout: the id of the last failed deployment, until another one completes or a user dismisses it.
        history: the revisions, oldest first. The last entry is the current revision.
        places: the node of each slot of a global app.
        autoscaled: the last change made by the autoscaler.
        architectures: the image's CPU architecture by revision, recorded when a node finds that it cannot run the
            image.
        data_versions: the newest versions of the app's secrets and configs at its last deploy, keyed by resource, such
            as ``secrets/db-password``. Only newer versions trigger a rollout, so that a rollback to earlier ones is not
            undone.
        followed: for each dependency whose update restarts this app, the version that it had when this app's replicas
            last started.
        confined: whether the app was written by a user who is limited to some namespaces. The process engine then runs
            it only on nodes that trust its namespace.
        pages: the maintenance and error pages, by domain. They are not part of the spec, so that a deploy does not end
            maintenance mode.
        hostnames: the container hostnames that Docker chose and that replicas keep, by `get_replica_slot_key`. They
            come from an adopted Compose project, or from before feature level 7.
    """

    spec: AppSpec
    revision: int
    generation: int = 1
    created_at_s: float
    updated_at_s: float
    rollout: str = ""
    failed_rollout: str = ""
    standby: Standby | None = None
    history: tuple[Revision, ...] = ()
    places: dict[int, str] = field(default_factory=dict)
    autoscaled: Autoscaled | None = None
    architectures: dict[int, str] = field(default_factory=dict)
    data_versions: dict[str, int] = field(default_factory=dict)
    followed: dict[str, str] = field(default_factory=dict)
    confined: bool = False
    pages: dict[str, DomainPage] = field(default_factory=dict)
    hostnames: dict[str, str] = field(default_factory=dict)

    def is_in_maintenance(self, domain: str) -> bool:
        return domain in self.pages and self.pages[domain].maintenance

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def service_name(self) -> str:
        """The name of the app's own service, which has all ports that do not name another service."""
        return self.spec.service or self.spec.name

    @property
    def service_names(self) -> tuple[str, ...]:
        """The name of the app's own service, followed by its aliases and the other services that its ports name."""
        others = filter(None, self.spec.ports_by_service) if self.spec.ports else ()
        return tuple(dict.fromkeys((self.service_name, *self.spec.aliases, *others)))

    def list_service_ports(self, service: str, spec: AppSpec) -> list[Port]:
        """Return the ports that a replica with `spec` contributes to `service`.

        `spec` may be any revision of the app.
        """
        if not spec.ports:
            return []
        by_service = spec.ports_by_service
        if service == self.service_name:
            if service in by_service:
                return [port for port in spec.ports if (port.service or service) == service]
            return list(by_service.get(None, ()))
        ports = list(by_service.get(service, ()))
        if self.spec.has_alias(service):
            # An alias gets the same ports, but only the app's own service publishes them.
            own = self.list_service_ports(self.service_name, spec)
            ports += [port.unpublished_copy for port in own]
        return ports
