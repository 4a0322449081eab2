"""Translates Kubernetes manifests into apps, jobs, volumes, secrets and config files. Pure."""

from collections import ChainMap
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, cast

import msgspec
from msgspec import Struct

from api.deploy_engine.model.desired_state import ComposeContent, DeployNote, DesiredObjects, convert_or_note
from api.formats.kubernetes.configmap_and_secret_keys import (
    Contents,
    DataKeyValue,
    Kind,
    read_configmap_or_secret_values,
)
from api.formats.kubernetes.objects import (
    AutoscalerSpec,
    ClaimSettings,
    ConfigMapOrSecretData,
    CronJobSettings,
    DisruptionBudgetSpec,
    IngressSettings,
    Labels,
    Metadata,
    NetworkPolicySettings,
    PersistentVolumeSettings,
    Pod,
    PodTemplate,
    ServicePortSettings,
    ServiceSettings,
    UpdateStrategySettings,
    Workload,
)
from api.formats.kubernetes.previous_manifests import (
    convert_app_to_fields,
    drop_service_settings,
    keep_earlier_service_ports,
    keep_routes_and_scaling,
    merge_service_port_settings,
)
from api.formats.kubernetes.storage import make_claimed_volumes, make_nfs_volume
from api.formats.kubernetes.storage_classes import StorageClasses
from api.formats.kubernetes.unsupported_fields import check_unsupported_fields
from consensus.encoding.expansion_limits import ExpansionBudget, get_expansion_budget, limit_document_expansion, spend
from consensus.model.app_spec import AppSpec, Port
from consensus.model.certificate import PemBundle
from consensus.model.cron_schedule import convert_kubernetes_to_debian_cron
from consensus.model.image_update import expand_image_updates_shorthand
from consensus.model.job import JobSpec
from consensus.model.namespace import make_valid_name
from consensus.model.network_policy import NetworkPolicy
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest
lazy from api.formats.kubernetes.ingress import VERSION, deduplicate_routes, translate_ingress
lazy from api.formats.kubernetes.ingress_annotations import refuse_service_access_annotations
lazy from api.formats.kubernetes.network_policies import NotCarried, translate_policy
lazy from api.formats.kubernetes.pod import PodTranslator

Document = Mapping[str, Any]
_APP_ONLY_CHECKS = ("readiness_check", "startup_check")
"""Checks that are dropped for jobs, which receive no requests."""
APPS = ("Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Pod")
_NO_EFFECT = "ignored: containers get no access to the cluster's API"
_IGNORED = {
    "Namespace": "ignored: a namespace exists while it has objects",
    "ServiceAccount": _NO_EFFECT,
    "PriorityClass": "ignored: use `hivemind priority-class`",
    "IngressClass": "ignored: every node serves the domains of Ingresses itself",
}
_EXPANSION_CAUSES = "variables, `envFrom`, mounted files and the ports of Services"
_COMPARISONS_PER_VALUE = 20
_RBAC_KINDS = ("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding")

_VALUES_PER_ROUTE = 15
_IMAGE_UPDATES = "hivemind.image-updates"


@limit_document_expansion("routes and warnings")
def translate_manifests(
    documents: Iterable[Document],
    namespace: str,
    existing: Mapping[tuple[Kind, str], Mapping[str, DataKeyValue]] = {},
    earlier: Mapping[str, AppSpec] = {},
) -> DesiredObjects:
    """Translate `documents` into objects in `namespace`. The result's notes report differences from Kubernetes.

    Args:
        existing: existing ConfigMaps and Secrets that `documents` may use in addition to their own.
        earlier: apps from previously applied manifests, which Services and other objects in `documents` may refer to.

    Raises:
        TooLarge: the objects exceed the limits of `consensus.encoding.expansion_limits`.
    """
    return _ManifestTranslator(
        list(expand_list_objects(documents)), namespace, existing, earlier
    ).make_desired_objects()


def expand_list_objects(documents: Iterable[Any]) -> Iterator[Document]:
    """Yield all objects, expanding Lists. A document that is not a mapping is yielded as an empty object."""
    for document in documents:
        if not isinstance(document, dict):
            yield {}
        elif str(document.get("kind", "")).endswith("List") and isinstance(document.get("items"), list):
            yield from expand_list_objects(document["items"])
        elif document:
            yield document


def is_named(document: Document) -> bool:
    """Return whether the object has a kind and a name."""
    metadata = read_metadata(document)
    return isinstance(document.get("kind"), str) and metadata is not None and bool(metadata.name)


def read_metadata(document: Document) -> Metadata | None:
    """Return the metadata of an object; None if it is malformed."""
    try:
        return msgspec.convert(document.get("metadata") or {}, Metadata)
    except msgspec.ValidationError:
        return None


class _PortIndex:
    """An index of an app's ports. `find` returns the first port with a given number or name."""

    def __init__(self, ports: list[dict[str, Any]]) -> None:
        self.ports = ports
        self._first: dict[tuple[int | str | None, str], dict[str, Any]] = {}
        for port in ports:
            self._index_port(port)

    def _index_port(self, port: dict[str, Any]) -> None:
        for target in (port["container_port"], port.get("name")):
            self._first.setdefault((target, port["protocol"]), port)

    def add(self, port: dict[str, Any]) -> None:
        self.ports.append(port)
        self._index_port(port)

    def find(self, target: int | str, protocol: str) -> dict[str, Any] | None:
        return self._first.get((target, protocol))


class _ManifestTranslator:
    def __init__(
        self, documents: Sequence[Document], namespace: str, existing: Contents, earlier: Mapping[str, AppSpec]
    ) -> None:
        self._documents = documents
        self._namespace = namespace
        self._existing = existing
        self._earlier = earlier
        self._notes: list[DeployNote] = []
        self._allowance = ExpansionBudget(_EXPANSION_CAUSES)
        self._specs_allowance = ExpansionBudget(_EXPANSION_CAUSES)
        self._contents: dict[tuple[Kind, str], dict[str, DataKeyValue]] = {}
        self._labels: dict[str, Labels] = {}
        """The pod labels of each app, keyed by app name."""
        self._certificates: dict[str, PemBundle] = {}
        self._services: dict[str, tuple[list[str], ServiceSettings]] = {}
        """Each Service's selected apps and settings, keyed by its name."""
        self._unnumbered: dict[str, list[dict[str, Any]]] = {}
        """For each app, its ports in NodePort Services that specify no `nodePort`."""
        self._pods: list[Pod] = []
        """The pod specs of all apps and jobs."""
        self._volume_policies: dict[str, PolicyRequest] = {}

    @cached_property
    def _storage_classes(self) -> StorageClasses:
        return StorageClasses(self._list_documents_of_kind("StorageClass"), self._notes)

    def make_desired_objects(self) -> DesiredObjects:
        for document in self._documents:
            if not is_named(document):
                self._notes.append(DeployNote("object", "expected kind and metadata.name", refused=True))
        if self._notes:
            return self._make_result({}, {}, {}, frozenset())
        self._documents = list(_drop_generated_objects(self._documents))
        for kind in ("ConfigMap", "Secret"):
            for document in self._list_documents_of_kind(kind):
                self._read_config_map_or_secret(kind, document)
        apps: dict[str, dict[str, Any]] = {}
        unsized = set()
        for kind in APPS:
            for document in self._list_documents_of_kind(kind):
                workload = None if _is_one_shot_pod(document) else self._read_workload(document)
                if workload is not None:
                    name = document["metadata"]["name"].lower()
                    apps[name] = self._map_app(_format_kind_and_name(document), name, kind, workload)
                    metadata = read_metadata(document)
                    if metadata is not None and (updates := (metadata.annotations or {}).get(_IMAGE_UPDATES)):
                        apps[name]["image_updates"] = expand_image_updates_shorthand(updates)
                    self._labels[name] = apps[name]["labels"]
                    if workload.replicas is None and kind != "DaemonSet":
                        unsized.add(name)
        others = {name: convert_app_to_fields(spec) for name, spec in self._earlier.items() if name not in apps}
        self._labels |= {name: dict(self._earlier[name].labels) for name in others}
        services = {document["metadata"]["name"].lower() for document in self._list_documents_of_kind("Service")}
        for name, fields in others.items():
            apps[name] = drop_service_settings(fields, services)
        self._add_services(apps)
        for name in apps.keys() & self._earlier.keys() - others.keys():
            keep_earlier_service_ports(apps[name], self._earlier[name], services)
        for fields in apps.values():
            # The order must not depend on which of the Services are applied.
            fields.get("virtual_services", []).sort(key=lambda service: service["name"])
        self._add_routes(apps)
        self._add_disruption_budgets_and_hpas(apps)
        for name in apps.keys() & self._earlier.keys() - others.keys():
            keep_routes_and_scaling(apps[name], self._earlier[name])
        apps = {name: fields for name, fields in apps.items() if fields != others.get(name)}
        _unpublish_http_ports(apps, self._notes)
        jobs = dict(self._map_jobs())
        self._check_unsupported_kinds()
        specs = {name: self._convert_and_validate_spec(fields, AppSpec, f"app {name}") for name, fields in apps.items()}
        return self._make_result(
            {name: spec for name, spec in specs.items() if spec is not None},
            {name: job for name, job in jobs.items() if job is not None},
            dict(self._map_volumes()),
            frozenset(unsized),
            dict(self._map_network_policies(apps)),
        )

    def _make_result(
        self,
        apps: Mapping[str, AppSpec],
        jobs: Mapping[str, JobSpec],
        volumes: Mapping[str, Volume],
        unsized: frozenset[str],
        policies: Mapping[str, NetworkPolicy] = {},
    ) -> DesiredObjects:
        def contents(kind: Kind) -> dict[str, ComposeContent]:
            owners = (keys for (of, _), keys in self._contents.items() if of == kind)
            return {each.name: each.content for keys in owners for each in keys.values() if not each.is_unset}

        return DesiredObjects(
            apps=apps,
            jobs=jobs,
            volumes=volumes,
            secrets=contents("Secret"),
            configs=contents("ConfigMap"),
            external=frozenset(),
            volume_policies=self._volume_policies,
            unsized=unsized,
            unnumbered_ports={
                name: [Port(**port) for port in ports] for name, ports in self._unnumbered.items() if name in apps
            },
            policies=policies,
            certificates=self._certificates,
            notes=tuple(self._notes),
        )

    def _list_documents_of_kind(self, kind: str) -> Iterator[Document]:
        return (document for document in self._documents if document["kind"] == kind)

    def _read_spec[S: Struct](self, document: Document, kind: type[S]) -> S | None:
        place, spec = _format_kind_and_name(document), document.get("spec") or {}
        found = convert_or_note(spec, kind, place, self._notes)
        if found is not None:
            self._notes += check_unsupported_fields(place, spec, kind)
        return found

    def _read_specs[S: Struct](self, kind: str, settings: type[S]) -> dict[str, S]:
        """Return the specs of the valid objects of `kind`, keyed by name."""
        found = {
            document["metadata"]["name"]: self._read_spec(document, settings)
            for document in self._list_documents_of_kind(kind)
        }
        return {name: spec for name, spec in found.items() if spec is not None}

    def _read_workload(self, document: Document) -> Workload | None:
        """Return the workload spec of an app or job. A bare Pod becomes a workload with one replica."""
        if document["kind"] != "Pod":
            return self._read_spec(document, Workload)
        pod = self._read_spec(document, Pod)
        if pod is None:
            return None
        template = PodTemplate(metadata=read_metadata(document), spec=pod)
        return Workload(template=template, replicas=1, backoff_limit=0 if pod.restart_policy == "Never" else None)

    def _convert_and_validate_spec[T](self, fields: Mapping[str, Any], kind: type[T], place: str) -> T | None:
        spec = convert_or_note(fields, kind, place, self._notes)
        if isinstance(spec, AppSpec | JobSpec | NetworkPolicy):
            self._notes += [DeployNote(f"{place}.{path}", text, refused=True) for path, text in spec.problems()]
        return spec

    def _read_config_map_or_secret(self, kind: str, document: Document) -> None:
        of: Kind = "Secret" if kind == "Secret" else "ConfigMap"
        keys, name = (
            convert_or_note(document, ConfigMapOrSecretData, _format_kind_and_name(document), self._notes),
            document["metadata"]["name"],
        )
        try:
            self._contents[of, name] = {} if keys is None else read_configmap_or_secret_values(of, name, keys)
        except ValueError as error:
            self._notes.append(
                DeployNote(_format_kind_and_name(document), f"expected base64 in `data`: {error}", refused=True)
            )

    # -- apps and jobs

    def _map_pod(self, place: str, template: PodTemplate, claims: frozenset[str] = frozenset()) -> dict[str, Any]:
        self._pods.append(template.spec)
        labels: Labels = (template.metadata.labels if template.metadata is not None else None) or {}
        contents = ChainMap(cast("dict[Any, Any]", self._contents), cast("dict[Any, Any]", self._existing))
        mapping = PodTranslator(place, template.spec, labels, contents, claims, self._allowance)
        fields = mapping.make_spec_fields()
        # ConfigMap strings are shared until here, but encoding the spec copies them for each container.
        self._specs_allowance.spend_tree(fields)
        self._notes += mapping.notes
        return {**fields, "labels": {name: value or "" for name, value in labels.items()}}

    def _map_app(self, place: str, name: str, kind: str, workload: Workload) -> dict[str, Any]:
        requests = {
            claim.metadata.name: self._storage_classes.find_volume_policy(
                claim.spec.storage_class_name, f"{place}.volumeClaimTemplates[{claim.metadata.name}].spec"
            )
            for claim in workload.volume_claim_templates or ()
        }
        fields = self._map_pod(place, workload.template, frozenset(requests))
        for container in (fields, *fields["init_containers"], *fields["sidecars"]):
            for mount in container["volumes"]:
                if not mount.get("per_replica"):
                    continue
                if (request := requests[mount["name"]]) is not None:
                    mount["policy"] = msgspec.to_builtins(request)
                # As in Kubernetes, where data-web-0 is the claim `data` of the pod web-0.
                mount["name"] = f"{mount['name']}-{name}"[:56].rstrip("-")
        is_global, stateful = kind == "DaemonSet", kind == "StatefulSet"
        return {
            **fields,
            "name": name,
            "namespace": self._namespace,
            "image_volumes": "discard",
            "mode": "global" if is_global else "replicated",
            "replicas": 1 if is_global or workload.replicas is None else workload.replicas,
            **({"keep_lost": True, "stable_names": True} if stateful else {}),
            **_map_update_strategy(workload, stateful=stateful or is_global),
        }

    def _map_jobs(self) -> Iterator[tuple[str, JobSpec | None]]:
        for document in (
            *self._list_documents_of_kind("Job"),
            *filter(_is_one_shot_pod, self._list_documents_of_kind("Pod")),
        ):
            workload = self._read_workload(document)
            if workload is not None:
                name = document["metadata"]["name"].lower()
                yield name, self._map_job(_format_kind_and_name(document), name, workload, {})
        for document in self._list_documents_of_kind("CronJob"):
            cron = self._read_spec(document, CronJobSettings)
            if cron is None:
                continue
            name = document["metadata"]["name"].lower()
            given = {
                "time_zone": cron.time_zone,
                "starting_deadline": cron.starting_deadline_seconds,
                "suspended": cron.suspend or None,
            }
            kept = {"succeeded": cron.successful_jobs_history_limit, "failed": cron.failed_jobs_history_limit}
            schedule = {
                "schedule": convert_kubernetes_to_debian_cron(cron.schedule),
                "concurrency_policy": cron.concurrency_policy.lower(),
                "history": {key: value for key, value in kept.items() if value is not None},
                **{key: value for key, value in given.items() if value is not None},
            }
            yield name, self._map_job(_format_kind_and_name(document), name, cron.job_template.spec, schedule)

    def _map_job(self, place: str, name: str, workload: Workload, schedule: Mapping[str, Any]) -> JobSpec | None:
        fields = self._map_pod(place, workload.template)
        del fields["ports"]
        given = {
            "completions": workload.completions,
            "parallelism": workload.parallelism,
            "backoff_limit": workload.backoff_limit,
            "timeout": workload.active_deadline_seconds,
            "suspended": workload.suspend or None,
        }
        spec = {
            **{
                key: value
                for key, value in fields.items()
                if key in JobSpec.__struct_fields__ and key not in _APP_ONLY_CHECKS
            },
            "name": name,
            "namespace": self._namespace,
            **{key: value for key, value in given.items() if value is not None},
            **schedule,
        }
        return self._convert_and_validate_spec(spec, JobSpec, f"job {name}")

    # -- objects that belong to apps

    def _find_apps_matching_selector(self, selector: Labels) -> list[str]:
        """Return the apps whose pods have the labels of `selector`."""
        self._allowance.spend(values=len(self._labels) // _COMPARISONS_PER_VALUE)
        return [name for name, labels in self._labels.items() if selector.items() <= labels.items()]

    def _add_services(self, apps: Mapping[str, dict[str, Any]]) -> None:
        for document in self._list_documents_of_kind("Service"):
            service = self._read_spec(document, ServiceSettings)
            if service is None:
                continue
            name = document["metadata"]["name"].lower()
            selected = self._find_apps_matching_selector(service.selector) if service.selector else []
            self._services[document["metadata"]["name"]] = selected, service
            if not selected:
                self._notes.append(DeployNote(_format_kind_and_name(document), "selects none of the apps"))
            for app in selected:
                self._add_service(app, apps[app], name, service, _format_kind_and_name(document))

    def _add_service(self, app: str, fields: dict[str, Any], name: str, service: ServiceSettings, place: str) -> None:
        """Add a Service's name and ports to the spec `fields` of an app that it selects."""
        known = _PortIndex(fields["ports"])
        self._allowance.spend(values=len(known.ports) // 10 + 9 * len(service.ports or ()))
        self._allowance.spend(size=len(name) * len(service.ports or ()))
        announced = []
        for port in service.ports or ():
            added = self._add_service_port(known, name, service, port, place)
            # Other protocols are refused with the app's ports.
            if added is None or added["protocol"] not in ("tcp", "udp"):
                continue
            named = {"name": make_valid_name(port.name.lower())} if port.name else {}
            announced.append({"port": port.port, "protocol": added["protocol"], **named})
            if service.type == "NodePort" and "host_port" not in added:
                self._unnumbered.setdefault(app, []).append(added | _map_traffic_policy(service))
        options = {
            "headless": service.cluster_ip == "None",
            "includes_unready": bool(service.publish_not_ready_addresses),
        }
        # Other headless Services need no entry, since they resolve just like an app's own name.
        if announced and (options["includes_unready"] or not options["headless"]):
            others = [each for each in fields.get("virtual_services", ()) if each["name"] != name]
            fields["virtual_services"] = [*others, {"name": name, "ports": announced, **options}]

    def _add_service_port(
        self, ports: _PortIndex, name: str, service: ServiceSettings, port: ServicePortSettings, place: str
    ) -> dict[str, Any] | None:
        """Add a Service port to an app's ports and return its fields, or None if its named target port is missing.

        If the pod's matching port belongs to no Service yet, that port receives the settings.
        """
        protocol, target = port.protocol.lower(), port.target_port or port.port
        known = ports.find(target, protocol)
        if known is None and isinstance(target, str):
            self._notes.append(DeployNote(place, f"no container of the app has a port {target!r}"))
            return None
        number = target if known is None else known["container_port"]
        settings: dict[str, Any] = {"container_port": number, "protocol": protocol, "service": name}
        if port.port != number and service.cluster_ip != "None":
            settings["service_port"] = port.port
        if service.type == "LoadBalancer":
            settings["host_port"] = port.port
        elif service.type == "NodePort" and port.node_port:
            settings["host_port"] = port.node_port
        if "host_port" in settings:
            settings |= _map_traffic_policy(service)
        if known is not None and "service" not in known:
            merge_service_port_settings(known, settings)
            return known
        ports.add(settings)
        return settings

    def _add_routes(self, apps: Mapping[str, dict[str, Any]]) -> None:
        routes: dict[str, list[dict[str, Any]]] = {}
        behind: set[str] = set()

        def target(service: str, port: int | str | None) -> tuple[str, int]:
            behind.add(service)
            return self._resolve_service_backend(apps, service, port)

        for document in self._list_documents_of_kind("Ingress"):
            place, metadata = _format_kind_and_name(document), read_metadata(document)
            if document.get("apiVersion") != VERSION:
                problem = f"expected {VERSION}, got {document.get('apiVersion')!r}"
                self._notes.append(DeployNote(f"{place}.apiVersion", problem, refused=True))
                continue
            spec = self._read_spec(document, IngressSettings)
            if spec is None:
                continue
            annotations = (metadata.annotations if metadata is not None else None) or {}
            for app, fields in translate_ingress(place, spec, annotations, target, self._notes):
                spend(values=_VALUES_PER_ROUTE)
                get_expansion_budget().spend_tree(fields)
                routes.setdefault(app, []).append(fields)
            self._add_certificates(spec)
        for app, given in routes.items():
            apps[app]["routes"] = deduplicate_routes(given)
        for document in self._list_documents_of_kind("Service"):
            metadata = read_metadata(document)
            if metadata is not None and document["metadata"]["name"] in behind:
                self._notes += refuse_service_access_annotations(
                    _format_kind_and_name(document), metadata.annotations or {}
                )

    def _resolve_service_backend(
        self, apps: Mapping[str, Mapping[str, Any]], service: str, port: int | str | None
    ) -> tuple[str, int]:
        """Resolve a Service and port to an app and container port. Raises ValueError."""
        if service not in self._services:
            known = [
                (app, int(each["container_port"]))
                for app, fields in apps.items()
                for each in fields["ports"]
                if each.get("service") == service.lower()
                and port in (None, each.get("service_port", each["container_port"]), each.get("name"))
            ]
            if len(known) == 1:
                return known[0]
            raise ValueError(
                f"service {service!r} is neither in these manifests nor in the namespace: apply it and its app first"
            )
        selected, settings = self._services[service]
        if len(selected) != 1:
            raise ValueError(f"expected a service of one app, and {service!r} selects {', '.join(selected) or 'none'}")
        found = next((each for each in settings.ports or () if port in (None, each.port, each.name)), None)
        if found is None:
            raise ValueError(f"service {service!r} has no port {port!r}")
        wanted, (app,) = found.target_port or found.port, selected
        numbers = (each["container_port"] for each in apps[app]["ports"])
        names = {each["name"]: each["container_port"] for each in apps[app]["ports"] if "name" in each}
        if wanted not in names and wanted not in numbers:
            raise ValueError(f"app {app!r} has no port {wanted!r}")
        return app, names[wanted] if isinstance(wanted, str) else wanted

    def _add_certificates(self, spec: IngressSettings) -> None:
        """Add the TLS certificates from the manifests' Secrets. Routes for their domains use them automatically."""
        for name in {each.secret_name for each in spec.tls or () if each.secret_name}:
            keys = self._contents.get(("Secret", name), {})
            chain, key = (keys[each].text if each in keys else None for each in ("tls.crt", "tls.key"))
            if chain and key:
                self._certificates[name.lower()] = PemBundle(chain=chain, key=key)

    def _add_disruption_budgets_and_hpas(self, apps: Mapping[str, dict[str, Any]]) -> None:
        for document in self._list_documents_of_kind("PodDisruptionBudget"):
            budget = self._read_spec(document, DisruptionBudgetSpec)
            for app in [] if budget is None else self._find_apps_matching_selector(budget.selector.match_labels):
                if budget is not None and budget.min_available is not None:
                    apps[app]["min_available"] = budget.min_available
                elif apps[app].get("keep_lost") and apps[app]["replicas"] > 1:
                    # Other apps need no warning, since their replacement replicas start first.
                    self._notes.append(
                        DeployNote(f"{_format_kind_and_name(document)}.maxUnavailable", "ignored: use minAvailable")
                    )
        for document in self._list_documents_of_kind("HorizontalPodAutoscaler"):
            scaling = self._read_spec(document, AutoscalerSpec)
            if scaling is None:
                continue
            app, least = scaling.scale_target_ref.name.lower(), scaling.min_replicas
            if app not in apps or scaling.cpu_target is None:
                self._notes.append(
                    DeployNote(_format_kind_and_name(document), "expected a target of CPU use for an app", refused=True)
                )
                continue
            most = least if scaling.max_replicas is None else scaling.max_replicas
            apps[app]["autoscale"] = {"min": least, "max": most, "cpu_target": scaling.cpu_target}

    def _map_volumes(self) -> Iterator[tuple[str, Volume]]:
        claims = self._read_specs("PersistentVolumeClaim", ClaimSettings)
        persistent = self._read_specs("PersistentVolume", PersistentVolumeSettings)
        for claimed, request in make_claimed_volumes(
            self._namespace, claims, persistent, self._storage_classes, self._notes
        ):
            if request is not None:
                self._volume_policies[claimed.name] = request
            yield claimed.name, claimed
        self._storage_classes.warn_about_unused()
        for pod in self._pods:
            for volume in pod.volumes or ():
                if volume.nfs is not None:
                    share = make_nfs_volume(self._namespace, volume.nfs)
                    yield share.name, share

    def _map_network_policies(self, apps: Mapping[str, Mapping[str, Any]]) -> Iterator[tuple[str, NetworkPolicy]]:
        def port_numbers(protocol: str, name: str) -> list[int]:
            ports = (port for app in apps.values() for port in app["ports"])
            return sorted(
                {port["container_port"] for port in ports if (port["protocol"], port.get("name")) == (protocol, name)}
            )

        for document in self._list_documents_of_kind("NetworkPolicy"):
            settings = self._read_spec(document, NetworkPolicySettings)
            if settings is None:
                continue
            try:
                fields = translate_policy(self._namespace, document["metadata"]["name"], settings, port_numbers)
            except NotCarried as error:
                self._notes.append(DeployNote(_format_kind_and_name(document), f"ignored: {error}"))
                continue
            policy = self._convert_and_validate_spec(fields, NetworkPolicy, _format_kind_and_name(document))
            if policy is not None:
                yield policy.name, policy

    def _check_unsupported_kinds(self) -> None:
        """Add a warning or refusal for each object of an unsupported kind."""
        known = {*APPS, "ConfigMap", "Secret", "Service", "Job", "CronJob", "PersistentVolumeClaim"}
        known |= {"PersistentVolume", "Ingress", "PodDisruptionBudget", "HorizontalPodAutoscaler", "NetworkPolicy"}
        known |= {"StorageClass"}
        without_token = {
            document["metadata"]["name"]
            for document in self._list_documents_of_kind("ServiceAccount")
            if document.get("automountServiceAccountToken") is False
        }
        uses_api = any(_mounts_service_account_token(pod, without_token) for pod in self._pods)
        for document in self._documents:
            kind = document["kind"]
            if kind in known:
                continue
            if kind in _IGNORED:
                self._notes.append(DeployNote(_format_kind_and_name(document), _IGNORED[kind]))
            elif kind in _RBAC_KINDS and not uses_api:
                self._notes.append(DeployNote(_format_kind_and_name(document), _NO_EFFECT))
            elif kind in _RBAC_KINDS:
                self._notes.append(
                    DeployNote(
                        _format_kind_and_name(document), "not supported: there is no Kubernetes API", refused=True
                    )
                )
            else:
                self._notes.append(DeployNote(_format_kind_and_name(document), "not supported", refused=True))


def _drop_generated_objects(documents: Sequence[Document]) -> Iterator[Document]:
    """Drop objects that Kubernetes generated for other objects in `documents`.

    `kubectl get all -o yaml` prints both.
    """
    present = {(document["kind"], document["metadata"]["name"]) for document in documents}
    for document in documents:
        metadata = read_metadata(document)
        owners = (metadata.owner_references if metadata is not None else None) or ()
        # Endpoints name no owner.
        is_of_service = document["kind"] == "Endpoints" and ("Service", document["metadata"]["name"]) in present
        if not is_of_service and not any((owner.kind, owner.name) in present for owner in owners):
            yield document


def _is_one_shot_pod(document: Document) -> bool:
    """Return whether the object is a Pod that runs to completion, like a Job's."""
    spec = document.get("spec")
    return document["kind"] == "Pod" and isinstance(spec, dict) and spec.get("restartPolicy") in ("Never", "OnFailure")


def _mounts_service_account_token(pod: Pod, without_token: Collection[str]) -> bool:
    """Return whether the pod would get a Kubernetes API token. Its own setting overrides its service account's."""
    if pod.automount_service_account_token is not None:
        return pod.automount_service_account_token
    return pod.service_account_name not in without_token


def _format_kind_and_name(document: Document) -> str:
    return f"{document['kind']} {document['metadata']['name']}"


def _unpublish_http_ports(apps: Mapping[str, Mapping[str, Any]], notes: list[DeployNote]) -> None:
    """Stop publishing ports 80 and 443 of apps that have routes, since the nodes serve the domains there.

    These ports come from Services of type LoadBalancer, which have their own address in Kubernetes.
    """
    for app, fields in apps.items():
        for port in fields["ports"] if fields.get("routes") else ():
            if port.get("host_port") in (80, 443):
                note = f"{port.pop('host_port')} is not published: the nodes serve the domains of the Ingress there"
                notes.append(DeployNote(f"{app}.ports", note))
                port.pop("mode", None)


def _map_traffic_policy(service: ServiceSettings) -> dict[str, Any]:
    """Translate a Service's `externalTrafficPolicy` into fields of its published ports."""
    return {"mode": "host"} if service.external_traffic_policy == "Local" else {}


def _map_update_strategy(workload: Workload, *, stateful: bool) -> dict[str, Any]:
    settings = workload.strategy or workload.update_strategy or UpdateStrategySettings()
    more = {
        name: value
        for name, value in (
            ("min_healthy", workload.min_ready_seconds),
            ("progress_deadline", workload.progress_deadline_seconds),
        )
        if value
    }
    if settings.type == "Recreate":
        return {"update_strategy": {"type": "simple", **more}}
    rolling = settings.rolling_update
    strategy: dict[str, Any] = {"type": "rolling-update", **more}
    if stateful:
        strategy |= {"order": "stop-first", "max_unavailable": 1}
    if rolling is not None:
        if rolling.max_surge is not None and not stateful:
            strategy["max_surge"] = rolling.max_surge
        if rolling.max_unavailable is not None:
            strategy["max_unavailable"] = rolling.max_unavailable
    return {"update_strategy": strategy} if len(strategy) > 1 else {}
