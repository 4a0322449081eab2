"""Tests the routes for Kubernetes manifests."""

import base64
from typing import Any

import pytest
import yaml

from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.namespace import make_valid_name
from tests.api.test_routes_stacks import put_stack

MANIFESTS = """
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {app.toml: "a = 1", LEVEL: info}
---
apiVersion: v1
kind: Secret
metadata: {name: login}
data: {password: cHc=}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec: {resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsUser: 101, fsGroup: 101}
      initContainers:
        - {name: wait, image: busybox, command: [sh, -c, "until nc -z db 5432; do sleep 1; done"]}
      containers:
        - name: nginx
          image: nginx
          args: ["--level=$(LEVEL)", "$$(LEVEL)", "$(POD_IP) $(date)"]
          ports: [{name: http, containerPort: 8080}]
          envFrom: [{configMapRef: {name: settings}}]
          env:
            - {name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: CORES, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 1500m, memory: 1G}}
          securityContext:
            {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          livenessProbe: {httpGet: {path: /live, port: http}, periodSeconds: 5}
          readinessProbe: {exec: {command: [ready]}}
          startupProbe: {grpc: {port: 8080, service: web}}
          volumeMounts:
            - {name: config, mountPath: /etc/web}
            - {name: config, mountPath: /etc/one.toml, subPath: app.toml}
            - {name: tmp, mountPath: /tmp, subPath: tmp-dir}
            - {name: data, mountPath: /data, subPath: web}
        - {name: exporter, image: exporter, ports: [{name: metrics, containerPort: 9113}]}
      volumes:
        - {name: config, configMap: {name: settings, items: [{key: app.toml, path: app.toml}]}}
        - {name: tmp, emptyDir: {}}
        - {name: data, persistentVolumeClaim: {claimName: files}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, type: NodePort, ports: [{port: 80, targetPort: http, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-metrics}
spec: {selector: {app: web}, ports: [{port: 9113, targetPort: metrics}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 5
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: r, image: report}]}}}}
"""


def parse_documents(text: str = MANIFESTS) -> list[Any]:
    return list(yaml.safe_load_all(text))


async def apply_manifests(client: Any, objects: list[Any], **options: Any) -> tuple[int, Any]:
    status, answer = await client.send("POST", "/manifests", {"objects": objects, **options})
    return status, answer


async def test_manifests_become_apps_jobs_and_contents(admin: Any) -> None:
    status, answer = await apply_manifests(admin, parse_documents(), namespace="shop")
    assert status == 200, answer
    assert {f"{each['kind']} {each['name']}": each["change"] for each in answer["objects"]} == {
        "volume files": "create",
        "secret login.password": "create",
        "config-file settings.app.toml": "create",
        f"config-file {make_valid_name('settings.LEVEL')}": "create",
        "app web": "create",
        "job report": "create",
    }
    web = await admin.get("/apps/web?namespace=shop")
    assert web["args"] == ["--level=info", "$(LEVEL)", "$(POD_IP) $(date)"]
    assert web["env"] == {"LEVEL": "info", "CORES": "2", "app.toml": "a = 1"}
    assert web["env_fields"] == {"POD_IP": "address"}
    assert [(each["name"], each["env"]) for each in web["secrets"]] == [("login.password", "PASSWORD")]
    assert [each["target"] for each in web["configs"]] == ["/etc/web/app.toml", "/etc/one.toml"]
    assert web["scratch"] == [{"mount_path": "/tmp", "name": "tmp.tmp-dir"}]
    assert (web["volumes"][0]["name"], web["volumes"][0]["sub_path"]) == ("files", "web")
    assert web["resources"] == {"cpu": 0.1, "memory": 128 * 1024**2, "cpu_limit": 1.5, "memory_limit": 10**9}
    assert (web["user"], web["fs_group"], web["read_only"], web["cap_drop"]) == ("101", 101, True, ["ALL"])
    assert web["health_check"]["http"] == {"path": "/live", "port": 8080}
    assert web["readiness_check"]["command"] == ["ready"]
    assert web["startup_check"]["grpc"] == {"port": 8080, "service": "web"}
    assert ([each["name"] for each in web["init_containers"]], [each["name"] for each in web["sidecars"]]) == (
        ["wait"],
        ["exporter"],
    )
    ports = {(port.get("service", "web"), port.get("service_port", port["container_port"])) for port in web["ports"]}
    assert ports == {("web", 80), ("web-metrics", 9113)}
    assert (web["ports"][0]["host_port"], web["autoscale"]["max"]) == (30080, 5)
    report = await admin.get("/jobs/report?namespace=shop")
    assert (report["spec"]["schedule"], report["spec"]["concurrency_policy"]) == ("0 3 * * *", "forbid")


async def test_a_second_apply_changes_only_modified_objects(admin: Any, world: Any) -> None:
    objects = parse_documents()
    world.registry.images = {
        image: f"sha256:{i}" + "0" * 63 for i, image in enumerate(("nginx", "busybox", "exporter"))
    }
    await apply_manifests(admin, objects)
    _, again = await apply_manifests(admin, objects)
    assert {each["change"] for each in again["objects"] if each["kind"] in ("app", "job", "volume")} == {"none"}
    next(each for each in objects if each["kind"] == "Deployment")["spec"]["replicas"] = 3
    _, answer = await apply_manifests(admin, objects, dry_run=True)
    assert [each["name"] for each in answer["objects"] if each["change"] == "update" and each["kind"] == "app"] == [
        "web"
    ]


@pytest.mark.parametrize("data", [b"a = 1", b"a\0b", b"\xff"])
async def test_unchanged_config_maps_are_not_updated(data: bytes, admin: Any) -> None:
    keys = {"file": base64.b64encode(data).decode()}
    objects = [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "binaryData": keys}]
    changes = [(await apply_manifests(admin, objects))[1]["objects"][0]["change"] for _ in range(2)]
    assert changes == ["create", "none"]


async def test_group_zero_is_root_but_a_zero_port_or_size_means_unset(admin: Any) -> None:
    """The group 0 is that of root. The host port 0 and the size 0 stand for none."""
    pod = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: a}
spec:
  template:
    spec:
      securityContext: {fsGroup: 0}
      containers:
        - {name: a, image: a, ports: [{containerPort: 80, hostPort: 0}], volumeMounts: [{name: m, mountPath: /m}]}
      volumes: [{name: m, emptyDir: {medium: Memory, sizeLimit: 0}}]
"""
    status, answer = await apply_manifests(admin, parse_documents(pod))
    assert status == 200, answer
    app = await admin.get("/apps/a")
    assert app["fs_group"] == 0
    assert app["ports"][0].get("host_port") is None
    assert app["scratch"][0].get("size") is None


async def test_a_changed_job_runs_again(admin: Any) -> None:
    text = "{kind: Job, metadata: {name: a}, spec: {template: {spec: {containers: [{name: a, image: x}]}}}}"
    changes = []
    for manifest in (text, text, text.replace("image: x", "image: y")):
        _, answer = await apply_manifests(admin, parse_documents(manifest))
        changes.append([each["change"] for each in answer["objects"]])
    assert changes == [["create"], ["none"], ["update", "run"]]
    assert len((await admin.get("/jobs/a/runs"))["runs"]) == 2


async def test_a_suspended_job_runs_when_resumed(admin: Any) -> None:
    text = (
        "{kind: Job, metadata: {name: a}, spec: {suspend: IS, template: {spec: {containers: [{name: a, image: x}]}}}}"
    )
    runs = []
    for is_suspended in ("true", "false", "false"):
        status, answer = await apply_manifests(admin, parse_documents(text.replace("IS", is_suspended)))
        assert status == 200, answer
        runs.append(len((await admin.get("/jobs/a/runs"))["runs"]))
    assert runs == [0, 1, 1]


async def test_manifests_can_use_existing_objects_of_the_namespace(admin: Any) -> None:
    objects = parse_documents()
    await apply_manifests(admin, [each for each in objects if each["kind"] in ("ConfigMap", "PersistentVolumeClaim")])
    await admin.send("POST", "/security/secrets/create", {"name": "login.password", "value": "pw"})
    status, answer = await apply_manifests(
        admin, [each for each in objects if each["kind"] not in ("ConfigMap", "Secret")]
    )
    assert status == 200, answer
    web = await admin.get("/apps/web")
    assert (web["env"]["LEVEL"], web["secrets"][0]["name"]) == ("info", "login.password")


EMPTY = """
{kind: ConfigMap, metadata: {name: a}, data: {x: "", y: "1"}}
---
{kind: Secret, metadata: {name: s}, data: {NONE: "", y: MQ==}}
---
kind: Deployment
metadata: {name: a}
spec:
  template:
    spec:
      volumes: [{name: c, configMap: {name: a}}, {name: s, secret: {secretName: s}}]
      containers:
        - name: a
          image: x
          envFrom: [{secretRef: {name: s}}]
          volumeMounts: [{name: c, mountPath: /c}, {name: s, mountPath: /s}]
"""


RIGHTS = """
{kind: Role, metadata: {name: a}}
---
{kind: ServiceAccount, metadata: {name: a}, automountServiceAccountToken: false}
---
kind: Deployment
metadata: {name: a}
spec: {template: {spec: {serviceAccountName: a, containers: [{name: a, image: x}]}}}
"""


async def test_roles_are_refused_if_a_pod_calls_the_kubernetes_api(admin: Any) -> None:
    assert (await apply_manifests(admin, parse_documents(RIGHTS), dry_run=True))[0] == 200
    status, answer = await apply_manifests(admin, parse_documents(RIGHTS.replace("false", "true")))
    assert (status, answer["message"]) == (400, "Role a: not supported: there is no Kubernetes API")


async def test_a_node_port_without_a_number_gets_a_free_one(admin: Any) -> None:
    status, answer = await apply_manifests(admin, parse_documents(MANIFESTS.replace(", nodePort: 30080", "")))
    assert status == 200, answer
    assert any(text.startswith("web.ports: published on free ports of the nodes") for text in answer["warnings"])


async def test_empty_secret_and_config_values_are_accepted(admin: Any) -> None:
    status, answer = await apply_manifests(admin, parse_documents(EMPTY))
    assert (status, answer["warnings"]) == (200, []), answer
    app = await admin.get("/apps/a")
    assert app["data_directories"] == [{"mount_path": "/c", "empty": ["x"]}, {"mount_path": "/s", "empty": ["NONE"]}]
    assert (app["env"], [each["target"] for each in app["configs"]]) == ({"NONE": ""}, ["/c/y"])
    assert sorted(each.get("env") or each["target"] for each in app["secrets"]) == ["/s/y", "y"]


async def test_deleting_manifests_deletes_the_objects_that_they_created(admin: Any) -> None:
    await apply_manifests(admin, parse_documents())
    body = {"objects": parse_documents()}
    _, answer = await admin.send("POST", "/manifests/delete", body)
    assert {each["kind"] for each in answer["objects"]} == {"app", "job", "secret", "config-file"}
    assert (await admin.get("/apps"))["apps"] == (await admin.get("/jobs"))["jobs"] == []
    _, answer = await admin.send("POST", "/manifests/delete", {**body, "volumes": True})
    assert [f"{each['kind']} {each['name']}" for each in answer["objects"]] == ["volume files"]
    _, answer = await admin.send("POST", "/manifests/delete", body)
    assert (answer["objects"], answer["message"]) == ([], "There was nothing to delete")


@pytest.mark.parametrize("nameless", [{"kind": "Service"}, {"kind": "Ingress", "metadata": {"name": 1}}, {"spec": {}}])
async def test_an_object_without_a_name_stops_a_deletion(admin: Any, nameless: Any) -> None:
    await apply_manifests(admin, parse_documents())
    before = await admin.get("/apps")
    status, body, _ = await admin.request("POST", "/manifests/delete", {"objects": [*parse_documents(), nameless]})
    assert (status, body["error"]["message"].partition(" in ")[0]) == (400, "objects: expected kind and metadata.name")
    assert await admin.get("/apps") == before


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{kind: Deployment}", "object: expected kind and metadata.name"),
        ("{kind: Gateway, metadata: {name: a}}", "Gateway a: not supported"),
        ("{kind: Ingress, metadata: {name: a}}", "Ingress a.apiVersion: expected networking.k8s.io/v1, got None"),
        ("{kind: Deployment, metadata: {name: a}, spec: {}}", "Deployment a: object missing required field `template`"),
        (
            "{kind: Deployment, metadata: {name: a}, spec: {template: {spec: {containers: [{name: a, image: x, "
            "envFrom: [{secretRef: {name: s}}]}]}}}}",
            "Deployment a.containers[a].envFrom: Secret 's' is neither in the files nor in the namespace",
        ),
        (
            "{kind: Deployment, metadata: {name: a}, spec: {template: {spec: {containers: [{name: a, image: x, "
            "resources: {limits: {example.com/fpga: 1}}}]}}}}",
            "not supported: example.com/fpga",
        ),
        ("{kind: Secret, metadata: {name: a}, data: {b: '%'}}", "Secret a: expected base64 in `data`"),
        ("{kind: Secret, metadata: {name: a}, data: [b]}", "Secret a.data: expected `object"),
        ("{kind: Secret, metadata: [a]}", "object: expected kind and metadata.name"),
        ("{kind: List, items: [1]}", "object: expected kind and metadata.name"),
        (
            "{kind: PersistentVolumeClaim, metadata: {name: a}, spec: {resources: {requests: {storage: big}}}}",
            "PersistentVolumeClaim a.storage: expected a quantity",
        ),
        (
            "{kind: Deployment, metadata: {name: a}, spec: {template: {spec: {containers: [{name: a, image: x, "
            "volumeMounts: [{name: t, mountPath: /t}]}], volumes: [{name: t, emptyDir: {medium: Memory, "
            "sizeLimit: big}}]}}}}",
            "Deployment a.containers[a].volumeMounts[t]: expected a quantity",
        ),
        (
            "{kind: HorizontalPodAutoscaler, metadata: {name: a}, spec: {metrics: [cpu]}}",
            "HorizontalPodAutoscaler a.metrics[0]: expected `object`",
        ),
    ],
)
async def test_unsupported_manifests_are_refused(text: str, message: str, admin: Any) -> None:
    status, error = await apply_manifests(admin, parse_documents(text))
    assert status == 400
    assert message in error["message"]


async def test_objects_of_several_namespaces_are_refused(admin: Any) -> None:
    objects = [{"kind": "ConfigMap", "metadata": {"name": "a", "namespace": name}} for name in ("x", "y")]
    status, error = await apply_manifests(admin, objects)
    assert (status, error["message"].partition(";")[0]) == (400, "objects: expected one namespace, got x, y")


async def test_pods_without_a_controller_become_apps_or_jobs(admin: Any, world: Any) -> None:
    pod = """
apiVersion: v1
kind: Pod
metadata: {name: NAME, labels: {app: NAME}}
spec: {containers: [{name: main, image: nginx, ports: [{containerPort: 80}]}], restartPolicy: POLICY}
---
"""
    controller = """
apiVersion: v1
kind: ReplicationController
metadata: {name: old}
spec:
  replicas: 2
  selector: {app: old}
  template: {metadata: {labels: {app: old}}, spec: {containers: [{name: main, image: nginx}]}}
"""
    pods = [
        pod.replace("NAME", name).replace("POLICY", policy) for name, policy in (("web", "Always"), ("once", "Never"))
    ]
    objects = list(yaml.safe_load_all("".join(pods) + controller))
    status, answer = await admin.send("POST", "/manifests", {"objects": objects})
    assert status == 200, answer
    assert {f"{each['kind']} {each['name']}" for each in answer["objects"]} == {"app web", "app old", "job once"}
    assert [(await admin.get(f"/apps/{name}"))["replicas"] for name in ("web", "old")] == [1, 2]
    assert world.fsm.state.jobs["once"].spec.backoff_limit == 0


async def test_objects_generated_by_kubernetes_controllers_are_skipped(admin: Any) -> None:
    """As `kubectl get all -o yaml` prints a Deployment with its ReplicaSet and its pods."""
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main", "image": "nginx"}]}}

    def owned(kind: str, name: str, owner: str, **fields: Any) -> dict[str, Any]:
        owner_kind, owner_name = owner.split("/")
        return {
            "kind": kind,
            "metadata": {"name": name, "ownerReferences": [{"kind": owner_kind, "name": owner_name}]},
            **fields,
        }

    replica_set = owned("ReplicaSet", "web-5d", "Deployment/web", spec={"replicas": 2, "template": template})
    objects = [
        {"kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": 2, "template": template}},
        replica_set,
        owned("Pod", "web-5d-abc", "ReplicaSet/web-5d", spec=template["spec"]),
        {"kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}},
        {"kind": "Endpoints", "metadata": {"name": "web"}},
        owned("EndpointSlice", "web-x", "Service/web"),
    ]
    status, answer = await admin.send("POST", "/manifests", {"objects": objects, "dry_run": True})
    assert (status, [each["name"] for each in answer["objects"]]) == (200, ["web"]), answer
    status, answer = await admin.send("POST", "/manifests", {"objects": [replica_set], "dry_run": True})
    assert (status, [each["name"] for each in answer["objects"]]) == (200, ["web-5d"]), answer


WEB = """
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: nginx, ports: [{containerPort: 8080}]}]}
"""
SERVICE = """
kind: Service
metadata: {name: front}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
"""


async def test_a_service_may_be_in_a_file_of_its_own(admin: Any, world: Any) -> None:
    status, error = await apply_manifests(admin, parse_documents(SERVICE))
    assert (status, error["message"].partition("; ")[2]) == (400, "Service front: selects none of the apps")
    await apply_manifests(admin, parse_documents(WEB))
    status, answer = await apply_manifests(admin, parse_documents(SERVICE), dry_run=True)
    assert (status, [(each["name"], each["change"]) for each in answer["objects"]]) == (200, [("web", "update")]), (
        answer
    )


async def test_services_are_deleted_without_their_apps(admin: Any, world: Any) -> None:
    await apply_manifests(admin, parse_documents(f"{WEB}---{SERVICE}"))
    status, answer = await admin.send("POST", "/manifests/delete", {"objects": parse_documents(SERVICE)})
    assert (status, [(each["name"], each["change"]) for each in answer["objects"]]) == (200, [("web", "update")]), (
        answer
    )
    state = world.fsm.state
    assert [port.host_port for port in find_target_spec(state, state.apps["web"]).ports] == [None]


@pytest.mark.parametrize("dry_run", [False, True])
async def test_manifests_warn_if_they_take_an_app_out_of_its_stack(dry_run: bool, admin: Any) -> None:
    await put_stack(admin, {"services": {"web": {"image": "x"}}})
    text = "{kind: Deployment, metadata: {name: %s}, spec: {template: {spec: {containers: [{name: a, image: y}]}}}}"
    objects = [*parse_documents(text % "web"), *parse_documents(text % "other")]
    _, answer = await apply_manifests(admin, objects, namespace="shop", dry_run=dry_run)
    assert answer["warnings"] == [
        "app web: leaves the stack 'shop', and loses the settings that it had there;"
        " `hivemind app rollback web -n shop` reverts that"
    ]
