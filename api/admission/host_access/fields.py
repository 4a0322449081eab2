"""The node access rule for every spec field that nodes act on, and the search for restricted values in a spec.

"Power" means access that amounts to root on the node. A test fails if any field of these structs, or of a struct nested
in them, is missing here. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from api.admission.host_access import values
from api.admission.host_access.values import Objections, Scene
from consensus.model.app_spec import AppSpec, Port, VirtualPort, VirtualService
from consensus.model.autoscale import Autoscale
from consensus.model.backup import BackupSpec, DirectoryTarget, Dump, DumpApproval, Retention, S3Target
from consensus.model.commit_status import CommitStatus
from consensus.model.container_settings import LogRotation, Ulimit
from consensus.model.dependency import Dependency
from consensus.model.forward_auth import ForwardAuth
from consensus.model.health_check import GrpcProbe, HealthCheck, HttpProbe, LifecycleAction, TcpProbe
from consensus.model.hook import Hook, Hooks
from consensus.model.http_route import HttpRoute, Redirect
from consensus.model.image_update import ImageUpdates
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.mounts import BindMount, DataDirectory, DataMount, ScratchMount, VolumeMount
from consensus.model.pipeline import PipelineBuild, PipelineDeployment, PipelineRuns, PipelineSpec, PipelineTests
from consensus.model.pipeline_cache import PipelineCache
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_step import PipelineStep, StepSecret
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.preview import PreviewSettings
from consensus.model.rate_limit import RateLimit
from consensus.model.resources import Resources
from consensus.model.restart import RestartPolicy
from consensus.model.route_headers import Cors, RouteHeaders
from consensus.model.route_login import RouteLogin
from consensus.model.route_patterns import PathRewrite, PatternRedirect
from consensus.model.service import GivenEndpoint, ServiceChange, ServiceCheck, ServicePort
from consensus.model.side_container import SideContainer
from consensus.model.strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Variant
from consensus.model.tenant import Quotas
from consensus.model.volume import ServerAccess, Volume
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import Toleration
from runtime.engine.image_build import BuildOptions

Check = Callable[[Any, Any, Scene], Objections]


class Rule(Struct, frozen=True):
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


FREE = Rule(program=False)
"""Rule for values that do not reach the node, or reach it only as a number or a time."""
CONFINED = Rule()
"""Rule for values that act only inside the containers, or that the node confines where it uses them."""


def _all(rule: Rule, names: str) -> dict[str, Rule]:
    return dict.fromkeys(names.split(), rule)


_CONTAINER = {
    **_all(Rule(power=values.any_value), "privileged devices gpus binds"),
    "gpu_vendor": FREE,
    "cap_add": Rule(power=values.capabilities),
    "security_opt": Rule(power=values.security_options, reserved=values.new_privileges),
    "ulimits": Rule(reserved=values.ulimits),
    "oom_score_adj": Rule(reserved=values.oom_score),
    # Nodes check with the registry before they use an image that another namespace has pulled.
    **_all(CONFINED, "image image_digest pull_policy"),
    **_all(CONFINED, "entrypoint command args env env_fields working_dir user group_add read_only cap_drop"),
    **_all(CONFINED, "stdin_open init stop_signal volumes scratch anonymous_volumes secrets configs data_directories"),
    # Probes have no host: they go to the replica's own address.
    **_all(CONFINED, "startup_check readiness_check post_start pre_stop"),
    # The node's reserve bounds the resources, and the node chooses the log driver.
    **_all(FREE, "resources pids_limit shm_size memswap_limit cpuset logging image_architectures"),
}
_WORKLOAD = {
    **_CONTAINER,
    **_all(Rule(power=values.host_mode), "network_mode pid ipc"),
    "networks": Rule(reserved=values.networks),
    "labels": Rule(reserved=values.labels, program=False),
    # Validation allows only the kernel parameters of the replica's own Linux namespaces.
    "sysctls": CONFINED,
    **_all(CONFINED, "hostname extra_hosts dns dns_search dns_opt internal fs_group init_containers sidecars"),
    **_all(CONFINED, "resolve_image node_affinity tolerations service_links"),
    **_all(FREE, "name namespace spread service_affinity priority_class stop_grace_period keep_lost"),
}
_STRATEGY = {"hooks": CONFINED, **_all(FREE, "min_healthy progress_deadline max_failure_ratio on_failure")}
_IMAGE = {**_all(CONFINED, "image image_digest"), "image_architectures": FREE}

RULES: Mapping[type[Struct], Mapping[str, Rule]] = {
    # -- apps and jobs
    AppSpec: {
        **_WORKLOAD,
        "ports": Rule(reserved=values.host_ports),
        **_all(CONFINED, "mode health_check service aliases virtual_services routes update_strategy image_updates"),
        **_all(FREE, "replicas restart drain_timeout depends_on min_available reschedule_after rebalance autoscale"),
        **_all(FREE, "stable_names image_volumes endpoint_mode without_copy"),
        "database": CONFINED,
    },
    JobSpec: {
        **_WORKLOAD,
        **_all(FREE, "kind schedule time_zone concurrency_policy starting_deadline suspended completions parallelism"),
        **_all(FREE, "backoff_limit retry_delay timeout history depends_on"),
    },
    VirtualService: _all(CONFINED, "name ports headless includes_unready"),
    ImageUpdates: _all(FREE, "mode interval"),
    VirtualPort: _all(CONFINED, "port protocol name"),
    SideContainer: {**_CONTAINER, "name": CONFINED, "health_check": CONFINED},
    VolumeMount: {
        "name": Rule(power=values.bound_volume),
        "sub_path": Rule(reserved=values.host_sub_path),
        **_all(CONFINED, "mount_path read_only per_replica no_copy"),
        **_all(FREE, "shared policy"),
    },
    PolicyRequest: _all(FREE, "copies pooled max_loss failover sync_interval"),
    BindMount: {**_all(CONFINED, "host_path mount_path read_only"), "shared": FREE},
    ScratchMount: {**_all(CONFINED, "mount_path name"), **_all(FREE, "memory size executable mode uid gid")},
    DataDirectory: _all(CONFINED, "mount_path empty"),
    DataMount: {
        **_all(CONFINED, "name version target env mode uid gid on_change signal writable"),
        **_all(FREE, "pinned skipped"),
    },
    Port: _all(CONFINED, "container_port host_port protocol name service service_port host_address mode"),
    HttpRoute: _all(
        CONFINED,
        "domain path exact port scheme tls keep_http strip_path redirect basic_auth allow_from timeout max_body sticky"
        " login compress hsts probe strip_prefix durable_responses hold_timeout headers cors rate_limit redirects"
        " rewrites",
    ),
    RouteHeaders: _all(CONFINED, "request response user"),
    Cors: _all(CONFINED, "origins methods headers expose_headers credentials max_age anonymous_preflight"),
    RateLimit: _all(CONFINED, "requests period burst"),
    PatternRedirect: _all(CONFINED, "pattern to status"),
    PathRewrite: _all(CONFINED, "pattern to"),
    RouteLogin: _all(CONFINED, "groups forward"),
    ForwardAuth: _all(CONFINED, "url style method request_headers response_headers cookies signin keep_location"),
    Redirect: _all(CONFINED, "to status keep_path"),
    HealthCheck: {
        **_all(CONFINED, "command http tcp grpc"),
        **_all(FREE, "disable interval timeout retries start_period"),
    },
    LifecycleAction: {**_all(CONFINED, "command http"), "timeout": FREE},
    HttpProbe: {**_all(CONFINED, "path port scheme headers"), "status": FREE},
    TcpProbe: {"port": CONFINED},
    GrpcProbe: _all(CONFINED, "port service"),
    Ulimit: _all(CONFINED, "soft hard"),
    Toleration: _all(CONFINED, "key operator value effect"),
    Resources: _all(FREE, "cpu memory cpu_limit memory_limit"),
    LogRotation: _all(FREE, "max_size max_files"),
    RestartPolicy: _all(FREE, "policy max_attempts window backoff max_backoff"),
    Dependency: _all(FREE, "app condition restart"),
    Autoscale: _all(FREE, "min max cpu_target tolerance up_window down_window"),
    KeptRuns: _all(FREE, "succeeded failed"),
    # -- deployments
    Simple: _STRATEGY,
    RollingUpdate: {**_STRATEGY, **_all(FREE, "max_unavailable max_surge order batch_delay monitor")},
    BlueGreen: {**_STRATEGY, **_all(FREE, "verification_timeout keep_old promotion")},
    Canary: {**_STRATEGY, **_all(FREE, "percentage steps interval promotion")},
    ABTesting: {**_STRATEGY, "variants": CONFINED, **_all(FREE, "duration winner")},
    Variant: {**_IMAGE, **_all(FREE, "percentage name")},
    Hooks: _all(CONFINED, "pre post rollback"),
    Hook: {**_IMAGE, **_all(CONFINED, "command env"), **_all(FREE, "timeout retries")},
    # -- volumes and their backups
    Volume: {
        "type": Rule(power=values.volume_type),
        "filesystem": Rule(power=values.filesystem),
        "mount_options": Rule(power=values.mount_options),
        "server": Rule(power=values.server),
        "path": Rule(reserved=values.exported_path),
        # The driver is always Docker's `local`, and the labels stay in the cluster.
        **_all(FREE, "name namespace size labels created_at_s node_id without_quota cloned_from snapshot"),
        **_all(FREE, "restored_line"),
        "access": CONFINED,
    },
    # The API sets both. The encrypted options differ from `mount_options` only in passwords, which contain no commas.
    ServerAccess: _all(CONFINED, "options_sealed guarded"),
    BackupSpec: {
        **_all(CONFINED, "target dump approval"),
        **_all(FREE, "name volume schedule time_zone compression keep suspended timeout passphrase_sealed"),
        **_all(FREE, "verify_schedule incremental"),
    },
    # Only a user who may run commands in the app can configure a dump, and the API sets its approval; see dumps.py.
    Dump: _all(CONFINED, "app preset command restore_command"),
    DumpApproval: _all(CONFINED, "powers confined"),
    DirectoryTarget: {"path": Rule(reserved=values.node_directory)},
    S3Target: {
        "bucket": Rule(reserved=values.s3_credentials),
        "endpoint": Rule(reserved=values.s3_endpoint),
        **_all(CONFINED, "prefix region addressing_style access_key_id secret_key_sealed guarded"),
    },
    Retention: _all(FREE, "count age"),
    # -- services
    ServiceChange: {
        "ports": Rule(reserved=values.host_ports),
        **_all(CONFINED, "endpoints health_check"),
        **_all(FREE, "load_balancing_strategy session_affinity session_timeout prefer proxy_protocol weights"),
    },
    ServicePort: _all(CONFINED, "port target_port host_port protocol mode"),
    GivenEndpoint: {"ip_address": Rule(reserved=values.endpoint_address), "port": CONFINED, "weight": FREE},
    ServiceCheck: {
        **_all(CONFINED, "protocol path port command"),
        **_all(FREE, "interval timeout healthy_threshold unhealthy_threshold"),
    },
    # -- builds and pipelines
    BuildOptions: {
        "network": Rule(power=values.host_mode),
        # The building node checks the images that these refer to (runtime/builds).
        **_all(CONFINED, "dockerfile args cache_from"),
        **_all(CONFINED, "target labels platform platforms extra_hosts contexts has_credentials"),
        **_all(FREE, "no_cache no_cache_filter pull shm_size"),
        "ulimits": Rule(reserved=values.ulimits),
    },
    PipelineSpec: {
        # Nodes reject URLs that resolve to themselves (runtime/user_urls.py). Git is limited to HTTPS or SSH, and to
        # validated refs.
        **_all(CONFINED, "repository_url branch webhook_url status_config"),
        **_all(CONFINED, "repository_secret webhook_secret build_config test_config steps cache_config"),
        **_all(CONFINED, "deployment_config stack_config"),
        **_all(FREE, "poll_interval trigger_config run_config"),
    },
    PipelineBuild: _all(CONFINED, "build_command docker_image build_args dockerfile submodules lfs host_key"),
    PipelineTests: {**_all(CONFINED, "test_command reports_path"), "timeout_seconds": FREE},
    PipelineStep: {**_all(CONFINED, "image command env secrets reports_path"), **_all(FREE, "name timeout")},
    StepSecret: _all(CONFINED, "name env target"),
    PipelineCache: {"paths": CONFINED, "size": FREE},
    PipelineDeployment: {**_all(CONFINED, "strategy app"), **_all(FREE, "environment replicas")},
    # The deploy itself is a request by the pipeline's owner, and is checked like any other.
    PipelineStack: {
        **_all(CONFINED, "path files profiles format variables variables_secret secret_variables previews"),
        "poll_until_webhook": FREE,
    },
    PreviewSettings: {
        **_all(CONFINED, "domain app forks isolated files profiles variables variables_secret"),
        **_all(FREE, "limit lifetime quotas"),
    },
    Quotas: _all(FREE, "cpu_limit memory_limit storage_limit max_containers max_services"),
    PipelineTriggers: _all(FREE, "paths tags schedule time_zone"),
    PipelineRuns: _all(FREE, "timeout history"),
    CommitStatus: _all(CONFINED, "type secret api_url"),
}
_INDEX = re.compile(r"\[[0-9]+\]")


class Finding(Struct, frozen=True):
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


def find_restricted(value: Struct, scene: Scene, prefix: str = "") -> Iterator[Finding]:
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
                yield Finding(prefix + name, item, reason, is_power)
        if isinstance(inner, Struct):
            yield from find_restricted(inner, scene, f"{prefix}{name}.")
        elif isinstance(inner, list) and _may_be_restricted(type(inner[0])):
            for i, item in enumerate(inner):
                yield from find_restricted(item, scene, f"{prefix}{name}[{i}].")


def _may_be_restricted(kind: type) -> bool:
    """Return whether list items of this type need checking. An app may have thousands of ports and routes."""
    return issubclass(kind, Struct) and kind not in (Port, ServicePort, HttpRoute)


def describe_program(value: object, path: str = "") -> dict[str, object]:
    """Return the values in a spec that decide what its containers run, by the paths of their fields."""
    if isinstance(value, Struct):
        rules, prefix = RULES[type(value)], f"{path}." if path else ""
        parts = [(prefix + name, getattr(value, name)) for name in value.__struct_fields__ if rules[name].program]
    elif isinstance(value, list) and value and isinstance(value[0], Struct):
        parts = [(f"{path}[{i}]", item) for i, item in enumerate(value)]
    else:
        return {} if value is None else {path: value}
    return {key: leaf for where, part in parts for key, leaf in describe_program(part, where).items()}
