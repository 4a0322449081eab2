"""Structs for the fields of Kubernetes objects that Hivemind supports, named as in manifests."""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field

Text = str | int | float | bool
Labels = dict[str, str | None]


class _KubernetesObject(Struct, frozen=True, kw_only=True, rename="camel"):
    """Base class of the Kubernetes structs. Fields that they do not declare are handled in unsupported_fields.py."""


class OwnerReference(_KubernetesObject, frozen=True, kw_only=True):
    kind: str
    name: str


class Metadata(_KubernetesObject, frozen=True, kw_only=True):
    name: str = ""
    namespace: str | None = None
    labels: Labels | None = None
    annotations: dict[str, Any] | None = None
    owner_references: list[OwnerReference] | None = None


class KeyReference(_KubernetesObject, frozen=True, kw_only=True):
    name: str = ""
    key: str
    optional: bool = False


class FieldReference(_KubernetesObject, frozen=True, kw_only=True):
    field_path: str
    api_version: str | None = None


class ResourceReference(_KubernetesObject, frozen=True, kw_only=True):
    resource: str
    container_name: str | None = None
    divisor: str | int | None = None


class EnvVarSource(_KubernetesObject, frozen=True, kw_only=True):
    field_ref: FieldReference | None = None
    resource_field_ref: ResourceReference | None = None
    config_map_key_ref: KeyReference | None = None
    secret_key_ref: KeyReference | None = None


class EnvVar(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    value: Text | None = None
    value_from: EnvVarSource | None = None


class NamedReference(_KubernetesObject, frozen=True, kw_only=True):
    name: str = ""
    optional: bool = False


class EnvFromSource(_KubernetesObject, frozen=True, kw_only=True):
    prefix: str = ""
    config_map_ref: NamedReference | None = None
    secret_ref: NamedReference | None = None


class HttpHeader(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    value: str


class HttpGet(_KubernetesObject, frozen=True, kw_only=True):
    path: str = "/"
    port: int | str
    scheme: str = "HTTP"
    http_headers: list[HttpHeader] | None = None


class TcpSocket(_KubernetesObject, frozen=True, kw_only=True):
    port: int | str


class GrpcCall(_KubernetesObject, frozen=True, kw_only=True):
    port: int
    service: str | None = None


class Exec(_KubernetesObject, frozen=True, kw_only=True):
    command: list[str]


class Sleep(_KubernetesObject, frozen=True, kw_only=True):
    seconds: int


class ProbeOrHookHandler(_KubernetesObject, frozen=True, kw_only=True):
    exec: Exec | None = None
    http_get: HttpGet | None = None
    tcp_socket: TcpSocket | None = None
    grpc: GrpcCall | None = None
    sleep: Sleep | None = None


class Probe(ProbeOrHookHandler, frozen=True, kw_only=True):
    initial_delay_seconds: int | None = None
    period_seconds: int | None = None
    timeout_seconds: int | None = None
    success_threshold: int | None = None
    failure_threshold: int | None = None


class Lifecycle(_KubernetesObject, frozen=True, kw_only=True):
    post_start: ProbeOrHookHandler | None = None
    pre_stop: ProbeOrHookHandler | None = None


class Sysctl(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    value: Text


class Capabilities(_KubernetesObject, frozen=True, kw_only=True):
    add: list[str] | None = None
    drop: list[str] | None = None


class SecurityContext(_KubernetesObject, frozen=True, kw_only=True):
    """The security context of a container, or of all containers in a pod."""

    run_as_user: int | None = None
    run_as_group: int | None = None
    run_as_non_root: bool | None = None
    read_only_root_filesystem: bool | None = None
    allow_privilege_escalation: bool | None = None
    privileged: bool | None = None
    capabilities: Capabilities | None = None
    fs_group: int | None = None
    supplemental_groups: list[int] | None = None
    sysctls: list[Sysctl] | None = None


class Mount(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    mount_path: str
    sub_path: str | None = None
    sub_path_expr: str | None = None
    read_only: bool = False


class ContainerPort(_KubernetesObject, frozen=True, kw_only=True):
    container_port: int
    name: str | None = None
    protocol: str = "TCP"
    host_port: int | None = None
    host_ip: str | None = field(default=None, name="hostIP")


class ResourceRequirements(_KubernetesObject, frozen=True, kw_only=True):
    requests: dict[str, str | float] | None = None
    limits: dict[str, str | float] | None = None


class Container(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    image: str = ""
    image_pull_policy: str | None = None
    command: list[str] | None = None
    args: list[str] | None = None
    working_dir: str | None = None
    env: list[EnvVar] | None = None
    env_from: list[EnvFromSource] | None = None
    ports: list[ContainerPort] | None = None
    resources: ResourceRequirements | None = None
    volume_mounts: list[Mount] | None = None
    liveness_probe: Probe | None = None
    readiness_probe: Probe | None = None
    startup_probe: Probe | None = None
    lifecycle: Lifecycle | None = None
    security_context: SecurityContext | None = None
    restart_policy: str | None = None
    stdin: bool = False
    tty: bool = False


class KeyToPath(_KubernetesObject, frozen=True, kw_only=True):
    key: str
    path: str
    mode: int | None = None


class ConfigMapVolume(_KubernetesObject, frozen=True, kw_only=True):
    name: str = ""
    items: list[KeyToPath] | None = None
    default_mode: int | None = None
    optional: bool = False


class SecretVolume(_KubernetesObject, frozen=True, kw_only=True):
    """A volume that mounts a Secret. Projected sources use `name` instead of `secret_name`."""

    secret_name: str = ""
    name: str = ""
    items: list[KeyToPath] | None = None
    default_mode: int | None = None
    optional: bool = False


class EmptyDir(_KubernetesObject, frozen=True, kw_only=True):
    medium: str = ""
    size_limit: str | int | None = None


class HostPath(_KubernetesObject, frozen=True, kw_only=True):
    path: str


class NfsShare(_KubernetesObject, frozen=True, kw_only=True):
    """An NFS share."""

    server: str
    path: str
    read_only: bool = False


class ClaimReference(_KubernetesObject, frozen=True, kw_only=True):
    claim_name: str
    read_only: bool = False


class ProjectedSource(_KubernetesObject, frozen=True, kw_only=True):
    config_map: ConfigMapVolume | None = None
    secret: SecretVolume | None = None


class ProjectedVolume(_KubernetesObject, frozen=True, kw_only=True):
    sources: list[ProjectedSource] = []
    default_mode: int | None = None


class PodVolume(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    config_map: ConfigMapVolume | None = None
    secret: SecretVolume | None = None
    empty_dir: EmptyDir | None = None
    host_path: HostPath | None = None
    nfs: NfsShare | None = None
    persistent_volume_claim: ClaimReference | None = None
    projected: ProjectedVolume | None = None


class HostAlias(_KubernetesObject, frozen=True, kw_only=True):
    ip: str
    hostnames: list[str] = []


class LabelSelectorRequirement(_KubernetesObject, frozen=True, kw_only=True):
    key: str
    operator: str
    values: list[str] | None = None


class NodeSelectorTerm(_KubernetesObject, frozen=True, kw_only=True):
    """A node selector term. A node must satisfy all its conditions."""

    match_expressions: list[LabelSelectorRequirement] | None = None


class NodeSelectorTerms(_KubernetesObject, frozen=True, kw_only=True):
    """A list of node selector terms. A node must satisfy at least one."""

    node_selector_terms: list[NodeSelectorTerm] = []


class NodeAffinity(_KubernetesObject, frozen=True, kw_only=True):
    required: NodeSelectorTerms | None = field(default=None, name="requiredDuringSchedulingIgnoredDuringExecution")


class PodAntiAffinity(_KubernetesObject, frozen=True, kw_only=True):
    """Pod anti-affinity, which needs no fields because the cluster spreads replicas over nodes automatically."""


class Affinity(_KubernetesObject, frozen=True, kw_only=True):
    node_affinity: NodeAffinity | None = None
    pod_anti_affinity: PodAntiAffinity | None = None


class PodToleration(_KubernetesObject, frozen=True, kw_only=True):
    key: str = ""
    operator: str = "Equal"
    value: str = ""
    effect: str | None = None


class Pod(_KubernetesObject, frozen=True, kw_only=True):
    containers: Annotated[list[Container], Meta(min_length=1)]
    init_containers: list[Container] | None = None
    volumes: list[PodVolume] | None = None
    security_context: SecurityContext | None = None
    hostname: str | None = None
    host_network: bool | None = None
    host_pid: bool | None = field(default=None, name="hostPID")
    host_ipc: bool | None = field(default=None, name="hostIPC")
    host_aliases: list[HostAlias] | None = None
    node_selector: Labels | None = None
    affinity: Affinity | None = None
    tolerations: list[PodToleration] | None = None
    priority_class_name: str | None = None
    enable_service_links: bool | None = None
    automount_service_account_token: bool | None = None
    service_account_name: str = "default"
    restart_policy: str | None = None
    termination_grace_period_seconds: int | None = None


class PodTemplate(_KubernetesObject, frozen=True, kw_only=True):
    metadata: Metadata | None = None
    spec: Pod


class ClaimSettings(_KubernetesObject, frozen=True, kw_only=True):
    resources: ResourceRequirements = ResourceRequirements()
    storage_class_name: str | None = None
    volume_name: str | None = None


class PersistentVolumeSettings(_KubernetesObject, frozen=True, kw_only=True):
    host_path: HostPath | None = None
    local: HostPath | None = None
    nfs: NfsShare | None = None
    mount_options: list[str] | None = None
    storage_class_name: str = ""
    claim_ref: NamedReference | None = None


class PersistentVolumeClaim(_KubernetesObject, frozen=True, kw_only=True):
    """A PersistentVolumeClaim, or a template for one."""

    metadata: Metadata = Metadata()
    spec: ClaimSettings = ClaimSettings()


class ConfigMapOrSecretData(_KubernetesObject, frozen=True, kw_only=True):
    """The data of a ConfigMap or a Secret."""

    data: dict[str, Text | None] | None = None
    string_data: dict[str, Text | None] | None = None
    binary_data: dict[str, str] | None = None


class Selector(_KubernetesObject, frozen=True, kw_only=True):
    match_labels: Labels = {}


class DisruptionBudgetSpec(_KubernetesObject, frozen=True, kw_only=True):
    """The spec of a PodDisruptionBudget."""

    min_available: int | str | None = None
    max_unavailable: int | str | None = None
    selector: Selector = Selector()


class MetricTarget(_KubernetesObject, frozen=True, kw_only=True):
    average_utilization: int | None = None


class ResourceMetric(_KubernetesObject, frozen=True, kw_only=True):
    name: str = ""
    target: MetricTarget = MetricTarget()
    target_average_utilization: int | None = None


class Metric(_KubernetesObject, frozen=True, kw_only=True):
    resource: ResourceMetric | None = None


class AutoscalerSpec(_KubernetesObject, frozen=True, kw_only=True):
    """The spec of a HorizontalPodAutoscaler."""

    scale_target_ref: NamedReference = NamedReference()
    min_replicas: int = 1
    max_replicas: int | None = None
    target_cpu: int | None = field(default=None, name="targetCPUUtilizationPercentage")
    metrics: list[Metric] | None = None

    @property
    def cpu_target(self) -> int | None:
        """The target CPU utilisation, as a percentage of the CPU request."""
        of_cpu = (each.resource for each in self.metrics or () if each.resource and each.resource.name == "cpu")
        targets = (each.target.average_utilization or each.target_average_utilization for each in of_cpu)
        return self.target_cpu or next(targets, None)


class RollingUpdateSettings(_KubernetesObject, frozen=True, kw_only=True):
    max_surge: int | str | None = None
    max_unavailable: int | str | None = None


class UpdateStrategySettings(_KubernetesObject, frozen=True, kw_only=True):
    type: str = "RollingUpdate"
    rolling_update: RollingUpdateSettings | None = None


class Workload(_KubernetesObject, frozen=True, kw_only=True):
    """The spec of an object with a pod template, such as a Deployment or a Job."""

    template: PodTemplate
    selector: Any = None
    replicas: int | None = None
    strategy: UpdateStrategySettings | None = None
    update_strategy: UpdateStrategySettings | None = None
    min_ready_seconds: int | None = None
    progress_deadline_seconds: int | None = None
    service_name: str | None = None
    volume_claim_templates: list[PersistentVolumeClaim] | None = None
    completions: int | None = None
    parallelism: int | None = None
    backoff_limit: int | None = None
    active_deadline_seconds: int | None = None
    suspend: bool = False


class JobTemplate(_KubernetesObject, frozen=True, kw_only=True):
    spec: Workload


class CronJobSettings(_KubernetesObject, frozen=True, kw_only=True):
    schedule: str
    job_template: JobTemplate
    time_zone: str | None = None
    concurrency_policy: str = "Allow"
    suspend: bool = False
    starting_deadline_seconds: int | None = None
    successful_jobs_history_limit: int | None = None
    failed_jobs_history_limit: int | None = None


class ServicePortSettings(_KubernetesObject, frozen=True, kw_only=True):
    port: int
    name: str | None = None
    protocol: str = "TCP"
    target_port: int | str | None = None
    node_port: int | None = None


class ServiceSettings(_KubernetesObject, frozen=True, kw_only=True):
    selector: Labels | None = None
    ports: list[ServicePortSettings] | None = None
    type: str = "ClusterIP"
    cluster_ip: str | None = field(default=None, name="clusterIP")
    publish_not_ready_addresses: bool | None = None
    external_traffic_policy: Literal["", "Cluster", "Local"] | None = None


class BackendPort(_KubernetesObject, frozen=True, kw_only=True):
    number: int | None = None
    name: str | None = None


class BackendService(_KubernetesObject, frozen=True, kw_only=True):
    name: str
    port: BackendPort = BackendPort()


class Backend(_KubernetesObject, frozen=True, kw_only=True):
    service: BackendService | None = None


class IngressPath(_KubernetesObject, frozen=True, kw_only=True):
    backend: Backend
    path: str | None = None
    path_type: str = "ImplementationSpecific"


class IngressPaths(_KubernetesObject, frozen=True, kw_only=True):
    paths: list[IngressPath]


class IngressRule(_KubernetesObject, frozen=True, kw_only=True):
    host: str | None = None
    http: IngressPaths | None = None


class IngressTls(_KubernetesObject, frozen=True, kw_only=True):
    hosts: list[str] | None = None
    secret_name: str | None = None


class IngressSettings(_KubernetesObject, frozen=True, kw_only=True):
    """The spec of an Ingress."""

    ingress_class_name: str | None = None
    default_backend: Backend | None = None
    rules: list[IngressRule] | None = None
    tls: list[IngressTls] | None = None


class LabelSelector(_KubernetesObject, frozen=True, kw_only=True):
    match_labels: Labels | None = None
    match_expressions: list[LabelSelectorRequirement] | None = None


class IpBlock(_KubernetesObject, frozen=True, kw_only=True):
    cidr: str
    except_: list[str] | None = field(default=None, name="except")


class PolicyPeer(_KubernetesObject, frozen=True, kw_only=True):
    pod_selector: LabelSelector | None = None
    namespace_selector: LabelSelector | None = None
    ip_block: IpBlock | None = None


class PolicyPort(_KubernetesObject, frozen=True, kw_only=True):
    protocol: str = "TCP"
    port: int | str | None = None
    end_port: int | None = None


class PolicyRule(_KubernetesObject, frozen=True, kw_only=True):
    """A NetworkPolicy rule.

    Ingress rules list their sources in `from_`, and egress rules their destinations in `to`.
    """

    from_: list[PolicyPeer] | None = field(default=None, name="from")
    to: list[PolicyPeer] | None = None
    ports: list[PolicyPort] | None = None


class NetworkPolicySettings(_KubernetesObject, frozen=True, kw_only=True):
    """The spec of a NetworkPolicy."""

    pod_selector: LabelSelector = LabelSelector()
    policy_types: list[str] | None = None
    ingress: list[PolicyRule] | None = None
    egress: list[PolicyRule] | None = None
