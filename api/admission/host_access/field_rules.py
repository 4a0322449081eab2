"""The node access rule for every spec field that nodes act on, and the search for restricted values in a spec.

"Power" means access that amounts to root on the node. A test fails if any field of these structs, or of a struct nested
in them, is missing here. This module does no I/O.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from api.admission.host_access import value_checks
from api.admission.host_access.value_checks import CheckContext, Violations
from consensus.model.app_spec import AppSpec, Port, VirtualPort, VirtualService
from consensus.model.autoscale import Autoscale
from consensus.model.backup import BackupSpec, DirectoryTarget, Dump, DumpApproval, Retention, S3Target
from consensus.model.commit_status import CommitStatus
from consensus.model.container_resources import Resources
from consensus.model.container_settings import LogRotation, Ulimit
from consensus.model.dependency import Dependency
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.forward_auth import ForwardAuth
from consensus.model.health_check import GrpcProbe, HealthCheck, HttpProbe, LifecycleAction, TcpProbe
from consensus.model.http_route import HttpRoute, Redirect
from consensus.model.image_update import ImageUpdates
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.migration_record import MigrationRecord, MigrationVersion, RecordedVersion
from consensus.model.mount_source import MountSource, Place, Separation, SourceOrigin
from consensus.model.mounts import BindMount, DataDirectory, DataMount, ScratchMount, VolumeMount
from consensus.model.pipeline import PipelineBuild, PipelineDeployment, PipelineRuns, PipelineSpec, PipelineTests
from consensus.model.pipeline_cache import PipelineCache
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_step import PipelineStep, StepSecret
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.preview import PreviewSettings
from consensus.model.rate_limit import RateLimit
from consensus.model.restart_policy import RestartPolicy
from consensus.model.route_headers import Cors, RouteHeaders
from consensus.model.route_login import RouteLogin
from consensus.model.route_patterns import PathRewrite, PatternRedirect
from consensus.model.service import GivenEndpoint, ServiceChange, ServiceCheck, ServicePort
from consensus.model.side_container import SideContainer
from consensus.model.tenant import Quotas
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Variant
from consensus.model.volume import ServerAccess, Volume
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import Toleration
from runtime.engine.image_build import BuildOptions

Check = Callable[[Any, Any, CheckContext], Violations]


class FieldAccessRule(Struct, frozen=True):
    """The access rule for one field. Any user who may write the object may set values that no check flags.

    Attributes:
        power: finds the values that amount to root on the node. They need `nodes:update`, and are forbidden in
            hard-isolated tenants.
        reserved: finds other values that need `nodes:update`.
        program: whether the field decides what containers run, where they run, and who can reach them. If the
            containers have power, changing it needs `nodes:update`.
    """

    power: Check | None = None
    reserved: Check | None = None
    program: bool = True


UNRESTRICTED = FieldAccessRule(program=False)
"""Rule for values that do not reach the node, or reach it only as a number or a time."""
CONFINED = FieldAccessRule()
"""Rule for values that act only inside the containers, or that the node confines where it uses them."""


def _map_fields_to_rule(rule: FieldAccessRule, names: str) -> dict[str, FieldAccessRule]:
    return dict.fromkeys(names.split(), rule)


_CONTAINER = {
    **_map_fields_to_rule(FieldAccessRule(power=value_checks.flag_any_value), "privileged devices gpus binds"),
    "gpu_vendor": UNRESTRICTED,
    "cap_add": FieldAccessRule(power=value_checks.check_capabilities),
    "security_opt": FieldAccessRule(
        power=value_checks.check_security_options, reserved=value_checks.check_no_new_privileges
    ),
    "ulimits": FieldAccessRule(reserved=value_checks.check_ulimits),
    "oom_score_adj": FieldAccessRule(reserved=value_checks.check_oom_score),
    # Nodes check with the registry before they use an image that another namespace has pulled.
    **_map_fields_to_rule(CONFINED, "image image_digest pull_policy"),
    **_map_fields_to_rule(
        CONFINED, "entrypoint command args env env_fields working_dir user group_add read_only cap_drop"
    ),
    **_map_fields_to_rule(
        CONFINED, "stdin_open init stop_signal volumes scratch anonymous_volumes secrets configs data_directories"
    ),
    # Probes have no host: they go to the replica's own address.
    **_map_fields_to_rule(CONFINED, "startup_check readiness_check post_start pre_stop"),
    # The node caps the resources, reserving some for itself, and chooses the log driver.
    **_map_fields_to_rule(
        UNRESTRICTED, "resources pids_limit shm_size memswap_limit cpuset logging image_architectures"
    ),
}
_WORKLOAD = {
    **_CONTAINER,
    **_map_fields_to_rule(FieldAccessRule(power=value_checks.check_host_mode), "network_mode pid ipc"),
    "networks": FieldAccessRule(reserved=value_checks.check_foreign_networks),
    "labels": FieldAccessRule(reserved=value_checks.check_reserved_labels, program=False),
    # Validation allows only the kernel parameters of the replica's own Linux namespaces.
    "sysctls": CONFINED,
    **_map_fields_to_rule(
        CONFINED, "hostname extra_hosts dns dns_search dns_opt internal fs_group init_containers sidecars"
    ),
    **_map_fields_to_rule(CONFINED, "resolve_image node_affinity tolerations service_links"),
    **_map_fields_to_rule(
        UNRESTRICTED, "name namespace spread service_affinity priority_class stop_grace_period keep_lost"
    ),
}
_STRATEGY = {
    "hooks": CONFINED,
    **_map_fields_to_rule(UNRESTRICTED, "min_healthy progress_deadline max_failure_ratio on_failure"),
}
_IMAGE = {**_map_fields_to_rule(CONFINED, "image image_digest"), "image_architectures": UNRESTRICTED}

RULES: Mapping[type[Struct], Mapping[str, FieldAccessRule]] = {
    # -- apps and jobs
    AppSpec: {
        **_WORKLOAD,
        "ports": FieldAccessRule(reserved=value_checks.check_reserved_host_ports),
        **_map_fields_to_rule(
            CONFINED, "mode health_check service aliases virtual_services routes update_strategy image_updates"
        ),
        **_map_fields_to_rule(
            UNRESTRICTED, "replicas restart drain_timeout depends_on min_available reschedule_after rebalance autoscale"
        ),
        **_map_fields_to_rule(UNRESTRICTED, "stable_names image_volumes endpoint_mode without_copy"),
        "database": CONFINED,
    },
    JobSpec: {
        **_WORKLOAD,
        **_map_fields_to_rule(
            UNRESTRICTED,
            "kind schedule time_zone concurrency_policy starting_deadline suspended completions parallelism",
        ),
        **_map_fields_to_rule(UNRESTRICTED, "backoff_limit retry_delay timeout history depends_on"),
    },
    VirtualService: _map_fields_to_rule(CONFINED, "name ports headless includes_unready"),
    ImageUpdates: _map_fields_to_rule(UNRESTRICTED, "mode interval"),
    VirtualPort: _map_fields_to_rule(CONFINED, "port protocol name"),
    SideContainer: {**_CONTAINER, "name": CONFINED, "health_check": CONFINED},
    VolumeMount: {
        "name": FieldAccessRule(power=value_checks.check_disguised_bind_mount),
        "sub_path": FieldAccessRule(reserved=value_checks.check_hostpath_sub_path),
        **_map_fields_to_rule(CONFINED, "mount_path read_only per_replica no_copy"),
        **_map_fields_to_rule(UNRESTRICTED, "shared policy"),
    },
    PolicyRequest: _map_fields_to_rule(UNRESTRICTED, "copies pooled max_loss failover sync_interval"),
    BindMount: {**_map_fields_to_rule(CONFINED, "host_path mount_path read_only"), "shared": UNRESTRICTED},
    ScratchMount: {
        **_map_fields_to_rule(CONFINED, "mount_path name"),
        **_map_fields_to_rule(UNRESTRICTED, "memory size executable mode uid gid"),
    },
    DataDirectory: _map_fields_to_rule(CONFINED, "mount_path empty"),
    DataMount: {
        **_map_fields_to_rule(CONFINED, "name version target env mode uid gid on_change signal writable"),
        **_map_fields_to_rule(UNRESTRICTED, "pinned skipped"),
    },
    Port: _map_fields_to_rule(
        CONFINED, "container_port host_port protocol name service service_port host_address mode"
    ),
    HttpRoute: _map_fields_to_rule(
        CONFINED,
        "domain path exact port scheme tls keep_http strip_path redirect basic_auth allow_from timeout max_body sticky"
        " login compress hsts probe strip_prefix durable_responses hold_timeout headers cors rate_limit redirects"
        " rewrites",
    ),
    RouteHeaders: _map_fields_to_rule(CONFINED, "request response user"),
    Cors: _map_fields_to_rule(
        CONFINED, "origins methods headers expose_headers credentials max_age anonymous_preflight"
    ),
    RateLimit: _map_fields_to_rule(CONFINED, "requests period burst"),
    PatternRedirect: _map_fields_to_rule(CONFINED, "pattern to status"),
    PathRewrite: _map_fields_to_rule(CONFINED, "pattern to"),
    RouteLogin: _map_fields_to_rule(CONFINED, "groups forward"),
    ForwardAuth: _map_fields_to_rule(
        CONFINED, "url style method request_headers response_headers cookies signin keep_location"
    ),
    Redirect: _map_fields_to_rule(CONFINED, "to status keep_path"),
    HealthCheck: {
        **_map_fields_to_rule(CONFINED, "command http tcp grpc"),
        **_map_fields_to_rule(UNRESTRICTED, "disable interval timeout retries start_period"),
    },
    LifecycleAction: {**_map_fields_to_rule(CONFINED, "command http"), "timeout": UNRESTRICTED},
    HttpProbe: {**_map_fields_to_rule(CONFINED, "path port scheme headers"), "status": UNRESTRICTED},
    TcpProbe: {"port": CONFINED},
    GrpcProbe: _map_fields_to_rule(CONFINED, "port service"),
    Ulimit: _map_fields_to_rule(CONFINED, "soft hard"),
    Toleration: _map_fields_to_rule(CONFINED, "key operator value effect"),
    Resources: _map_fields_to_rule(UNRESTRICTED, "cpu memory cpu_limit memory_limit"),
    LogRotation: _map_fields_to_rule(UNRESTRICTED, "max_size max_files"),
    RestartPolicy: _map_fields_to_rule(UNRESTRICTED, "policy max_attempts window backoff max_backoff"),
    Dependency: _map_fields_to_rule(UNRESTRICTED, "app condition restart"),
    Autoscale: _map_fields_to_rule(UNRESTRICTED, "min max cpu_target tolerance up_window down_window"),
    KeptRuns: _map_fields_to_rule(UNRESTRICTED, "succeeded failed"),
    # -- deployments
    Simple: _STRATEGY,
    RollingUpdate: {
        **_STRATEGY,
        **_map_fields_to_rule(UNRESTRICTED, "max_unavailable max_surge order batch_delay monitor"),
    },
    BlueGreen: {**_STRATEGY, **_map_fields_to_rule(UNRESTRICTED, "verification_timeout keep_old promotion")},
    Canary: {**_STRATEGY, **_map_fields_to_rule(UNRESTRICTED, "percentage steps interval promotion")},
    ABTesting: {**_STRATEGY, "variants": CONFINED, **_map_fields_to_rule(UNRESTRICTED, "duration winner")},
    Variant: {**_IMAGE, **_map_fields_to_rule(UNRESTRICTED, "percentage name")},
    Hooks: _map_fields_to_rule(CONFINED, "pre post rollback"),
    Hook: {
        **_IMAGE,
        **_map_fields_to_rule(CONFINED, "command env"),
        **_map_fields_to_rule(UNRESTRICTED, "timeout retries"),
    },
    # -- volumes and their backups
    Volume: {
        "type": FieldAccessRule(power=value_checks.check_hostpath_volume_type),
        "filesystem": FieldAccessRule(power=value_checks.check_volume_filesystem),
        "mount_options": FieldAccessRule(power=value_checks.mount_options),
        "server": FieldAccessRule(power=value_checks.check_volume_server),
        "path": FieldAccessRule(reserved=value_checks.check_nfs_path_overlap),
        # The driver is always Docker's `local`, and the labels stay in the cluster.
        **_map_fields_to_rule(
            UNRESTRICTED, "name namespace size labels created_at_s node_id without_quota cloned_from snapshot"
        ),
        **_map_fields_to_rule(UNRESTRICTED, "restored_line migrations created_index"),
        # No request sets them on a new volume, and they only choose among the volumes of a namespace.
        **_map_fields_to_rule(UNRESTRICTED, "sources separations"),
        "access": CONFINED,
    },
    MountSource: _map_fields_to_rule(
        UNRESTRICTED, "path sub_path is_written is_file is_former is_chosen origins samples former_homes"
    ),
    Separation: _map_fields_to_rule(UNRESTRICTED, "stack source"),
    # A client reports them. A node acts on one only in `volume share`, which needs node access.
    SourceOrigin: _map_fields_to_rule(UNRESTRICTED, "machine place project names_stack is_unprivileged repository"),
    Place: _map_fields_to_rule(UNRESTRICTED, "path identity rest"),
    # The cluster records these digests, which can only make it skip a migration of the volume's own namespace.
    MigrationRecord: _map_fields_to_rule(UNRESTRICTED, "migration database versions"),
    RecordedVersion: _map_fields_to_rule(UNRESTRICTED, "version at_s has_succeeded"),
    MigrationVersion: _map_fields_to_rule(UNRESTRICTED, "image files command"),
    # The API sets both. The encrypted options differ from `mount_options` only in passwords, which contain no commas.
    ServerAccess: _map_fields_to_rule(CONFINED, "options_sealed guarded"),
    BackupSpec: {
        **_map_fields_to_rule(CONFINED, "target dump approval"),
        **_map_fields_to_rule(
            UNRESTRICTED, "name volume schedule time_zone compression keep suspended timeout passphrase_sealed"
        ),
        **_map_fields_to_rule(UNRESTRICTED, "verify_schedule incremental"),
    },
    # Only a user who may run commands in the app can configure a dump, and the API sets its approval; see
    # backup_dump_commands.py.
    Dump: _map_fields_to_rule(CONFINED, "app preset command restore_command"),
    DumpApproval: _map_fields_to_rule(CONFINED, "powers confined"),
    DirectoryTarget: {"path": FieldAccessRule(reserved=value_checks.flag_node_directory)},
    S3Target: {
        "bucket": FieldAccessRule(reserved=value_checks.check_s3_credentials),
        "endpoint": FieldAccessRule(reserved=value_checks.check_s3_endpoint),
        **_map_fields_to_rule(CONFINED, "prefix region addressing_style access_key_id secret_key_sealed guarded"),
    },
    Retention: _map_fields_to_rule(UNRESTRICTED, "count age"),
    # -- services
    ServiceChange: {
        "ports": FieldAccessRule(reserved=value_checks.check_reserved_host_ports),
        **_map_fields_to_rule(CONFINED, "endpoints health_check"),
        **_map_fields_to_rule(
            UNRESTRICTED, "load_balancing_strategy session_affinity session_timeout prefer proxy_protocol weights"
        ),
    },
    ServicePort: _map_fields_to_rule(CONFINED, "port target_port host_port protocol mode"),
    GivenEndpoint: {
        "ip_address": FieldAccessRule(reserved=value_checks.check_endpoint_address),
        "port": CONFINED,
        "weight": UNRESTRICTED,
    },
    ServiceCheck: {
        **_map_fields_to_rule(CONFINED, "protocol path port command"),
        **_map_fields_to_rule(UNRESTRICTED, "interval timeout healthy_threshold unhealthy_threshold disable"),
    },
    # -- builds and pipelines
    BuildOptions: {
        "network": FieldAccessRule(power=value_checks.check_host_mode),
        # The building node checks the images that these refer to (runtime/builds).
        **_map_fields_to_rule(CONFINED, "dockerfile args cache_from"),
        **_map_fields_to_rule(CONFINED, "target labels platform platforms extra_hosts contexts has_credentials"),
        **_map_fields_to_rule(UNRESTRICTED, "no_cache no_cache_filter pull shm_size"),
        "ulimits": FieldAccessRule(reserved=value_checks.check_ulimits),
    },
    PipelineSpec: {
        # Nodes reject URLs that resolve to themselves (runtime/ssrf_protection.py). Git is limited to HTTPS or SSH, and
        # to validated refs.
        **_map_fields_to_rule(CONFINED, "repository_url branch webhook_url status_config"),
        **_map_fields_to_rule(CONFINED, "repository_secret webhook_secret build_config test_config steps cache_config"),
        **_map_fields_to_rule(CONFINED, "deployment_config stack_config"),
        **_map_fields_to_rule(UNRESTRICTED, "poll_interval trigger_config run_config"),
    },
    PipelineBuild: _map_fields_to_rule(
        CONFINED, "build_command docker_image build_args dockerfile submodules lfs host_key"
    ),
    PipelineTests: {**_map_fields_to_rule(CONFINED, "test_command reports_path"), "timeout_seconds": UNRESTRICTED},
    PipelineStep: {
        **_map_fields_to_rule(CONFINED, "image command env secrets reports_path"),
        **_map_fields_to_rule(UNRESTRICTED, "name timeout"),
    },
    StepSecret: _map_fields_to_rule(CONFINED, "name env target"),
    PipelineCache: {"paths": CONFINED, "size": UNRESTRICTED},
    PipelineDeployment: {
        **_map_fields_to_rule(CONFINED, "strategy app"),
        **_map_fields_to_rule(UNRESTRICTED, "environment replicas"),
    },
    # The deploy itself is a request by the pipeline's owner, and is checked like any other.
    PipelineStack: {
        **_map_fields_to_rule(
            CONFINED, "path files profiles format variables variables_secret secret_variables previews"
        ),
        "poll_until_webhook": UNRESTRICTED,
    },
    PreviewSettings: {
        **_map_fields_to_rule(CONFINED, "domain app forks isolated files profiles variables variables_secret"),
        **_map_fields_to_rule(UNRESTRICTED, "limit lifetime quotas"),
    },
    Quotas: _map_fields_to_rule(UNRESTRICTED, "cpu_limit memory_limit storage_limit max_containers max_services"),
    PipelineTriggers: _map_fields_to_rule(UNRESTRICTED, "paths tags schedule time_zone"),
    PipelineRuns: _map_fields_to_rule(UNRESTRICTED, "timeout history"),
    CommitStatus: _map_fields_to_rule(CONFINED, "type secret api_url"),
}
_INDEX = re.compile(r"\[[0-9]+\]")


class RestrictedValue(Struct, frozen=True):
    """A restricted value in a spec, which needs the permission `nodes:update`.

    Attributes:
        path: the path of its field, such as ``sidecars[0].binds``.
        item: the value, or its restricted part. It may be secret.
        reason: an explanation for the user; "" if the field's name is enough.
    """

    path: str
    item: object
    reason: str
    is_power: bool

    @property
    def key(self) -> tuple[str, str]:
        """A comparison key that ignores the value's position in lists."""
        return _INDEX.sub("", self.path), repr(self.item)


def find_restricted_values(value: Struct, scene: CheckContext, prefix: str = "") -> Iterator[RestrictedValue]:
    """Yield the restricted values in `value`, which must be valid.

    Raises KeyError for a struct or field without a rule.
    """
    rules = RULES[type(value)]
    for name in value.__struct_fields__:
        rule, inner = rules[name], getattr(value, name)
        if not inner:
            continue
        for check, is_power in ((rule.power, True), (rule.reserved, False)):
            for item, reason in () if check is None else check(inner, value, scene):
                yield RestrictedValue(prefix + name, item, reason, is_power)
        if isinstance(inner, Struct):
            yield from find_restricted_values(inner, scene, f"{prefix}{name}.")
        elif isinstance(inner, list) and _may_be_restricted(type(inner[0])):
            for i, item in enumerate(inner):
                yield from find_restricted_values(item, scene, f"{prefix}{name}[{i}].")


def _may_be_restricted(kind: type) -> bool:
    """Return whether list items of this type need checking. An app may have thousands of ports and routes."""
    return issubclass(kind, Struct) and kind not in (Port, ServicePort, HttpRoute)


def collect_what_containers_run(value: object, path: str = "") -> dict[str, object]:
    """Return the values in a spec that decide what its containers run, by the paths of their fields."""
    if isinstance(value, Struct):
        rules, prefix = RULES[type(value)], f"{path}." if path else ""
        parts = [(prefix + name, getattr(value, name)) for name in value.__struct_fields__ if rules[name].program]
    elif isinstance(value, list) and value and isinstance(value[0], Struct):
        parts = [(f"{path}[{i}]", item) for i, item in enumerate(value)]
    else:
        return {} if value is None else {path: value}
    return {key: leaf for where, part in parts for key, leaf in collect_what_containers_run(part, where).items()}
