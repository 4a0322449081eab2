"""Apps as the cluster stores them. Their specs, which users write, are in `app_spec`."""

from __future__ import annotations

from msgspec import Struct, field

from consensus.model.app_spec import AppSpec, Port
from consensus.model.autoscale import Autoscaled
from consensus.model.domain_page import DomainPage


class Revision(Struct, frozen=True):
    """An entry of an app's history. `number` counts from 1, `revision` is the key of the spec, `reason` is one line."""

    number: int
    revision: int
    created_at_s: float
    reason: str = ""


def find_entry_index(revision: int) -> int:
    """Return the log index at which a spec was stored. See `Draft.put_spec` for negative revisions."""
    return revision if revision > 0 else -revision // 64


class Standby(Struct, frozen=True):
    """The second, complete set of replicas of a blue-green deployment, which gets no requests.

    Without `until_s` it is the new set, else the old one, which is kept until then (Unix seconds; 0 to remove it now).
    """

    revision: int
    replicas: int
    until_s: float | None = None


class StoppedApp(Struct, frozen=True, kw_only=True):
    """An app that was stopped. It is a row of its own, because `App` may have no further field.

    Attributes:
        replicas: the number that a start brings back. A global app gets one on each node that fits instead.
        by_spec: whether a new spec has asked for no replicas. The start of its stack then leaves the app as it is.
    """

    app: str
    replicas: int
    by_spec: bool = False


class ObservedPorts(Struct, frozen=True, kw_only=True):
    """The TCP ports on which a serving replica of an app has listened last. Its successors wait for them.

    `declared` are those among them that the replica's spec named.
    """

    app: str
    ports: tuple[int, ...]
    declared: tuple[int, ...] = ()


class App(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An app as the cluster stores it.

    Attributes:
        spec: during a deployment the old spec, until the new one is promoted. `replicas` is the number wanted now.
        revision: the log index at which `spec` was stored.
        generation: grows with each change that needs new replicas, such as a restart. The leader replaces tasks of
            older generations.
        rollout: the id of the running deployment, or "".
        failed_rollout: the id of the last failed deployment, until another one completes or a user dismisses it.
        history: the oldest entry first. The last one is the present revision.
        places: the node of each slot of a global app.
        autoscaled: when the app was last scaled by its CPU use.
        architectures: the architecture of the image by revision, if a node found that it cannot run the image.
        data_versions: the newest versions of the app's secrets and configs when it was last deployed, by resource, such
            as ``secrets/db-password``. Only newer ones roll the app, so that a rollback to earlier ones lasts.
        followed: the versions of the apps after which this one restarts, when its replicas last started.
        confined: whether a user of only some namespaces has written it. The process engine then runs it only on nodes
            that trust its namespace.
        pages: by domain. They are not in the spec, so that a deploy does not end a maintenance.
        hostnames: by `slot_key`, those that Docker chose, in an adopted project or below feature level 7.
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
        """The app's own service, which has all ports that name no other one."""
        return self.spec.service or self.spec.name

    @property
    def service_names(self) -> tuple[str, ...]:
        """The app's own service, followed by its aliases and the other services of its ports."""
        others = filter(None, self.spec.ports_by_service) if self.spec.ports else ()
        return tuple(dict.fromkeys((self.service_name, *self.spec.aliases, *others)))

    def ports_in(self, service: str, spec: AppSpec) -> list[Port]:
        """The ports in `service` of a replica with `spec`, which is that of any revision of the app."""
        if not spec.ports:
            return []
        by_service = spec.ports_by_service
        if service == self.service_name:
            if service in by_service:
                return [port for port in spec.ports if (port.service or service) == service]
            return list(by_service.get(None, ()))
        ports = list(by_service.get(service, ()))
        if self.spec.has_alias(service):
            # Only the own service publishes them.
            own = self.ports_in(self.service_name, spec)
            ports += [port.unpublished for port in own]
        return ports
