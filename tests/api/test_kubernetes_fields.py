"""Tests that each Kubernetes field keeps its meaning or is reported as unsupported."""

from typing import Any

import pytest
import yaml

from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.kubernetes.manifests import translate_manifests
from consensus.model.app_spec import AppSpec

DEPLOYMENT = "{kind: Deployment, metadata: {name: web}, spec: {template: {spec: %s}}}"
CONTAINER = "name: web, image: nginx"


def translate_text(text: str) -> DesiredObjects:
    return translate_manifests(yaml.safe_load_all(text), "shop")


def translate_pod(pod: str) -> AppSpec:
    """The app of a Deployment with this pod, of which everything is honoured."""
    found = translate_text(DEPLOYMENT % pod)
    assert found.notes == ()
    return found.apps["web"]


def list_notes(text: str) -> list[str]:
    return [f"{'refused ' if note.refused else ''}{note}" for note in translate_text(text).notes]


def test_gpus_are_counted() -> None:
    pod = f"{{containers: [{{{CONTAINER}, resources: {{limits: {{nvidia.com/gpu: %s}}}}}}]}}"
    assert (translate_pod(pod % '"2"').gpus, translate_pod(pod % 2).gpu_vendor, translate_pod(pod % 0).gpus) == (
        2,
        "nvidia.com",
        None,
    )
    (refusal,) = list_notes(DEPLOYMENT % (pod % 0.5))
    assert refusal.startswith("refused Deployment web.containers[web].resources: expected a whole number")


def test_unknown_fields_are_reported() -> None:
    pod = f"{{dnsConfig: {{options: [{{name: ndots}}]}}, containers: [{{{CONTAINER}, livenesProbe: {{a: 1}}}}]}}"
    assert list_notes(DEPLOYMENT % pod) == [
        "Deployment web: ignored: template.spec.dnsConfig, template.spec.containers[web].livenesProbe"
    ]
    claim = "{kind: PersistentVolumeClaim, metadata: {name: a}, spec: {dataSource: {kind: VolumeSnapshot, name: b}}}"
    assert list_notes(claim) == ["PersistentVolumeClaim a: ignored: dataSource"]


def test_fields_without_effect_have_no_note() -> None:
    """Such as those that `kubectl get -o yaml` adds, and empty ones."""
    translate_pod(
        f"{{dnsPolicy: ClusterFirst, schedulerName: default-scheduler, affinity: {{podAntiAffinity: null}}, containers:"
        f" [{{{CONTAINER}, terminationMessagePath: /dev/termination-log, env: []}}]}}"
    )
    service = "{kind: Service, metadata: {name: a}, spec: {loadBalancerSourceRanges: [0.0.0.0/0]}}"
    assert list_notes(service) == ["Service a: selects none of the apps"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "{kind: Service, metadata: {name: a}, spec: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]}}",
            "refused Service a.loadBalancerSourceRanges: not supported: published ports are open to all clients",
        ),
        (
            f"{{kind: Job, metadata: {{name: a}}, spec: {{completionMode: Indexed, template: {{spec: {{containers:"
            f" [{{{CONTAINER}}}]}}}}}}}}",
            "refused Job a.completionMode: expected NonIndexed: the containers of a job get no numbers",
        ),
        (
            DEPLOYMENT % f"{{imagePullSecrets: [{{name: a}}], containers: [{{{CONTAINER}}}]}}",
            "Deployment web.template.spec.imagePullSecrets: ignored: use `hivemind registry login`",
        ),
    ],
)
def test_unsupported_fields_get_a_specific_note(text: str, expected: str) -> None:
    assert expected in list_notes(text)


def test_a_host_port_is_published_at_its_address() -> None:
    ports = "[{containerPort: 80, hostPort: 80, hostIP: 127.0.0.1}, {containerPort: 81, hostPort: 81, hostIP: 0.0.0.0}]"
    found = translate_pod(f"{{containers: [{{{CONTAINER}, ports: {ports}}}]}}").ports
    assert [port.host_address for port in found] == ["127.0.0.1", None]


def test_standard_input_stays_open() -> None:
    assert translate_pod(f"{{containers: [{{{CONTAINER}, stdin: true, tty: true}}]}}").stdin_open


def test_a_volume_subpath_may_contain_variables() -> None:
    text = (
        f"{{containers: [{{{CONTAINER}, env: [{{name: A, value: x}}, {{name: POD, valueFrom: {{fieldRef: {{fieldPath:"
        " metadata.name}}}], volumeMounts: [{name: v, mountPath: /v, subPathExpr: logs/$(%s)}]}],"
        " volumes: [{name: v, persistentVolumeClaim: {claimName: v}}]}"
    )
    assert translate_pod(text % "A").volumes[0].sub_path == "logs/x"
    assert list_notes(DEPLOYMENT % (text % "POD")) == [
        "refused Deployment web.containers[web].volumeMounts[v].subPathExpr: expected only variables with a `value`,"
        " got 'logs/$(POD)'"
    ]


def test_a_suspended_job_does_not_run() -> None:
    template = f"{{spec: {{containers: [{{{CONTAINER}}}]}}}}"
    text = f"{{kind: Job, metadata: {{name: a}}, spec: {{suspend: true, template: {template}}}}}"
    assert translate_text(text).jobs["a"].suspended


def node_affinity(*terms: dict[str, Any]) -> str:
    choice = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": list(terms)}}
    pod = {"affinity": {"nodeAffinity": choice}, "containers": [{"name": "web", "image": "nginx"}]}
    return DEPLOYMENT % yaml.safe_dump(pod, default_flow_style=True, width=10_000)


def test_required_node_affinity_is_translated() -> None:
    conditions = [
        {"key": "kubernetes.io/arch", "operator": "In", "values": ["amd64", "arm64"]},
        {"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]},
        {"key": "disk", "operator": "NotIn", "values": ["hdd"]},
    ]
    found = translate_text(node_affinity({"matchExpressions": conditions}))
    assert (found.notes, found.apps["web"].node_affinity) == ((), "node.arch in (amd64, arm64), disk notin (hdd)")


@pytest.mark.parametrize(
    "terms",
    [
        [{"matchExpressions": [{"key": "gpu", "operator": "Exists"}]}],
        [{"matchExpressions": [{"key": "a", "operator": "In", "values": [each]}]} for each in "xy"],
    ],
)
def test_unsupported_node_affinity_is_ignored_with_a_note(terms: list[dict[str, Any]]) -> None:
    assert list_notes(node_affinity(*terms)) == [
        "Deployment web.affinity.nodeAffinity: ignored: expected one term with In and NotIn"
    ]


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("Deployment", []), ("StatefulSet", ["PodDisruptionBudget a.maxUnavailable: ignored: use minAvailable"])],
)
def test_disruption_budgets_get_a_note_only_for_stop_first_workloads(kind: str, expected: list[str]) -> None:
    """Only replicas that must not run twice stop before their successors start."""
    template = f"{{metadata: {{labels: {{a: b}}}}, spec: {{containers: [{{{CONTAINER}}}]}}}}"
    workload = f"{{kind: {kind}, metadata: {{name: a}}, spec: {{replicas: 2, template: {template}}}}}"
    budget = (
        "{kind: PodDisruptionBudget, metadata: {name: a}, spec: {maxUnavailable: 1, selector: {matchLabels: {a: b}}}}"
    )
    assert list_notes(f"{workload}\n---\n{budget}") == expected


CLAIM = "{kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: manual%s}}"


@pytest.mark.parametrize(
    ("volume", "claim", "expected"),
    [
        ("storageClassName: manual, hostPath: {path: /mnt/data}", "", ("hostpath", None, "/mnt/data")),
        ("nfs: {server: 10.0.0.1, path: /data}", ", volumeName: pv", ("nfs", "10.0.0.1", "/data")),
        ("claimRef: {name: data}, local: {path: /mnt/disk}", "", ("hostpath", None, "/mnt/disk")),
        ("storageClassName: other, hostPath: {path: /mnt/data}", "", ("local", None, None)),
    ],
)
def test_a_claim_gets_the_persistent_volume_that_fits(volume: str, claim: str, expected: Any) -> None:
    """https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding"""
    found = translate_text(
        f"{{kind: PersistentVolume, metadata: {{name: pv}}, spec: {{{volume}}}}}\n---\n{CLAIM % claim}"
    )
    assert not found.refusals
    data = found.volumes["data"]
    assert (data.type, data.server, data.path) == expected


def test_storage_classes_are_ignored() -> None:
    expected = "StorageClass a: ignored: claims without a PersistentVolume get volumes of the cluster"
    assert list_notes("{kind: StorageClass, metadata: {name: a}, provisioner: kubernetes.io/no-provisioner}") == [
        expected
    ]


def test_persistent_volumes_of_drivers_are_refused() -> None:
    text = "{kind: PersistentVolume, metadata: {name: pv}, spec: {storageClassName: manual, csi: {driver: a}}}"
    assert (
        list_notes(f"{text}\n---\n{CLAIM % ''}")[-1] == "refused PersistentVolume pv: expected nfs, hostPath or local"
    )


def test_nfs_volumes_of_pods_are_translated() -> None:
    pod = (
        f"{{containers: [{{{CONTAINER}, volumeMounts: [{{name: a, mountPath: /a}}]}}],"
        " volumes: [{name: a, nfs: {server: 10.0.0.1, path: /data/films}}]}"
    )
    found = translate_text(DEPLOYMENT % pod)
    assert found.notes == ()
    ((name, share),) = found.volumes.items()
    assert (share.type, share.server, share.path) == ("nfs", "10.0.0.1", "/data/films")
    assert [(mount.name, mount.mount_path) for mount in found.apps["web"].volumes] == [(name, "/a")]


@pytest.mark.parametrize(
    ("reference", "value"),
    [
        ("resource: limits.memory", "134217728"),
        ("resource: limits.memory, divisor: 1Mi", "128"),
        ("resource: limits.memory, divisor: '0'", "134217728"),
        ("resource: requests.memory, divisor: 1Mi", "128"),
        ("resource: requests.cpu, divisor: 1m", "250"),
        ("resource: requests.cpu", "1"),
    ],
)
def test_resource_variables_use_the_unit_of_their_divisor(reference: str, value: str) -> None:
    """They are rounded up.
    https://kubernetes.io/docs/tasks/inject-data-application/environment-variable-expose-pod-information/
    """
    env = f"[{{name: A, valueFrom: {{resourceFieldRef: {{{reference}}}}}}}]"
    resources = "{limits: {memory: 128Mi}, requests: {cpu: 250m}}"
    assert translate_pod(f"{{containers: [{{{CONTAINER}, resources: {resources}, env: {env}}}]}}").env == {"A": value}


def test_a_variable_with_a_missing_limit_is_left_out() -> None:
    """Programs would take 0 for the limit, as Go does with GOMEMLIMIT."""
    env = "[{name: GOMEMLIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory}}}]"
    text = DEPLOYMENT % f"{{containers: [{{{CONTAINER}, env: {env}}}]}}"
    assert translate_text(text).apps["web"].env == {}
    assert list_notes(text) == [
        "Deployment web.containers[web].env.GOMEMLIMIT: ignored: the container has no limits.memory"
    ]


def test_a_double_dollar_sign_is_an_escaped_dollar() -> None:
    web = translate_pod(
        f"{{containers: [{{{CONTAINER}, env: [{{name: A, value: a$$b}}], args: [$$HOME, $$$(A), $$(A), $]}}]}}"
    )
    assert (web.env, web.args) == ({"A": "a$b"}, ["$HOME", "$a$b", "$(A)", "$"])


def test_a_read_only_claim_is_read_only_in_every_mount() -> None:
    volumes = "[{name: v, persistentVolumeClaim: {claimName: v, readOnly: true}}]"
    web = translate_pod(
        f"{{containers: [{{{CONTAINER}, volumeMounts: [{{name: v, mountPath: /v}}]}}], volumes: {volumes}}}"
    )
    assert web.volumes[0].read_only


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ("securityContext: {runAsNonRoot: true}", "runAsNonRoot: not enforced"),
        ("securityContext: {runAsNonRoot: true, runAsUser: 0}", "runAsNonRoot: not enforced"),
        ("securityContext: {runAsGroup: 5}", "runAsGroup: without runAsUser the container runs as root"),
        ("readinessProbe: {tcpSocket: {port: 80}, successThreshold: 3}", "successThreshold: ignored"),
    ],
)
def test_fields_that_behave_differently_are_reported(fields: str, named: str) -> None:
    (note,) = list_notes(DEPLOYMENT % f"{{containers: [{{{CONTAINER}, {fields}}}]}}")
    assert named in note
