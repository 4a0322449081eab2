"""A valid request for each write, with the objects that it needs and the requests that make the daemon use it.

An operation that is not in `recipes` gets the example of the OpenAPI document. If the daemon refuses that, the sweep
fails until the operation has a recipe.
"""

import base64
import json
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import yaml

from api.formats.compose.model import ComposeProject
from runtime.engine.image_build import BuildOptions
from tests.support.authenticator_app import compute_code
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until
from tests.sweep import documents
from tests.sweep.daemon import BACKUPS, PASSWORD, PATIENCE_S, Refused
from tests.sweep.fields import Path
from tests.sweep.samples import SERVER, Samples
from tests.sweep.scene import Scene, served_app
from tests.sweep.sealed_host import IMAGE
from tests.sweep.stand_ins import DOCKERFILE, LOGIN, TEMPLATE, archive, chart

Request = tuple[str, str] | tuple[str, str, Any]
"""Method, path and body."""


@dataclass(frozen=True)
class Write:
    """
    Attributes:
        body: a JSON value, or bytes.
        variables: those of the path, in its order.
        query: valid parameters. Those that are not texts are sent as JSON.
        then: the requests that follow if the write was accepted. They may be refused. ``{id}`` in a path is the id
            in the write's answer.
        undo: the requests that take it back at once, because no new app could start otherwise.
        types: of parts of the body or the query that the OpenAPI document leaves open, by path.
        encode: makes the request's body of `body`, for documents that are sent as text.
        status: of the valid request, if it cannot succeed in a cluster of one node without a way out.
        closes_domains: whether it is an order that changes how all domains are reached.
    """

    body: Any = None
    variables: Sequence[str] = ()
    query: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    then: Sequence[Request] = ()
    undo: Sequence[Request] = ()
    types: Mapping[Path, Any] = field(default_factory=dict)
    encode: Callable[[Any], Any] = lambda body: body
    status: int | None = None
    closes_domains: bool = False


_OWNER = {"owner": "admin"}
Recipe = Callable[[str], Write]
"""Takes an unused name, and creates the objects that the write needs."""


def recipes(scene: Scene) -> dict[str, list[Recipe]]:
    """By operation, such as ``POST /deploy``."""
    found: dict[str, Recipe | list[Recipe]] = {}
    for group in (
        _apps,
        _documents,
        _catalog,
        _jobs,
        _pipelines,
        _volumes,
        _backup_policy,
        _contents,
        _network,
        _outside,
        _cluster,
        _access,
    ):
        found |= group(scene)
    return {operation: each if isinstance(each, list) else [each] for operation, each in found.items()}


def _make_crud_recipes(
    scene: Scene,
    path: str,
    variable: str,
    body: Callable[[str], dict[str, Any]],
    *,
    creation: str = "",
    change: Callable[[str], Any] | None = None,
    then: Callable[[str], Sequence[Request]] = lambda name: (),
    actions: Sequence[str] = (),
) -> dict[str, Recipe]:
    """The recipes that create, replace and delete an object, and post `actions` without a body.

    `change`: the body of the replacement, by default that of the creation. Unknown operations are ignored.
    """

    def existing(name: str, new: Any = None) -> Write:
        scene.daemon.data("POST", creation or path, body(name))
        return Write(new, [name], then=then(name))

    one = f"{path}/{{{variable}}}"
    return {
        f"POST {creation or path}": lambda name: Write(body(name), then=then(name)),
        f"PUT {one}": lambda name: existing(name, (change or body)(name)),
        f"DELETE {one}": existing,
        f"PUT {one}/owner": lambda name: existing(name, _OWNER),
        **{f"POST {one}/{action}": existing for action in actions},
    }


def _after(scene: Scene, request: Callable[[str], Request], write: Callable[[str, Any], Write]) -> Recipe:
    """`write` gets the name and the answer to `request`."""
    return lambda name: write(name, scene.daemon.data(*request(name)))


def _idle_app(name: str, **more: Any) -> dict[str, Any]:
    return {"name": name, "image": IMAGE, "resolve_image": False, "command": SERVER, "replicas": 0, **more}


def _apps(scene: Scene) -> dict[str, Any]:
    make = scene.daemon.data

    def app(name: str) -> dict[str, Any]:
        return served_app(name, scene.port(), f"{name}.test")

    def with_sidecar(name: str) -> Write:
        sidecar = {"name": "helper", "image": IMAGE, "command": ["sleep", "9999"], "stop_signal": "SIGKILL"}
        resources = {"resources": {"cpu": 0.01, "cpu_limit": 1.0, "memory": "8M", "memory_limit": "64M"}}
        return Write({**app(name), **resources, "sidecars": [sidecar | resources]})

    def of_app(write: Callable[[str], Write], **more: Any) -> Recipe:
        return _after(scene, lambda name: ("POST", "/deploy", _idle_app(name, **more)), lambda name, _: write(name))

    def of_database(body: Any) -> Recipe:
        return of_app(lambda name: Write(body, [name], status=409), database="postgres")

    def change(name: str, **more: Any) -> dict[str, Any]:
        return {"app_name": name, "environment": {"A": "b"}, **more}

    def deployment(name: str, *, executed: bool = False, **more: Any) -> Write:
        made = make("POST", "/deployments", change(name, **more))
        if executed:
            make("POST", f"/deployments/{made['id']}/execute")
        return Write(None, [made["id"]])

    def abandoned(name: str) -> Write:
        write = deployment(name)
        make("POST", f"/deployments/{write.variables[0]}/rollback")
        return write

    def promotion(name: str) -> Write:
        write = deployment(name, executed=True, strategy={"type": "canary", "promotion": "manual"})
        path = f"/deployments/{write.variables[0]}"
        wait_until(lambda: "promot" in json.dumps(make("GET", f"{path}/status")), PATIENCE_S, "a canary", poll_s=0.3)
        return replace(write, body={})

    def revert(name: str) -> Write:
        path = f"/deployments/{deployment(name, executed=True).variables[0]}/status"
        wait_until(lambda: make("GET", path)["status"] == "completed", PATIENCE_S, "an update", poll_s=0.3)
        return Write({}, [name])

    def files(name: str) -> Write:
        (container,) = make("GET", "/containers?app=web&namespace=bystander")["containers"]
        return Write(archive({name: "text"}), [container["id"]], {"path": "/tmp"})

    def batch(name: str) -> Write:
        operation = {"method": "POST", "path": "/deploy?dry_run=false", "body": _idle_app(name, env={"A": "b"})}
        return Write({"operations": [operation], "atomic": True})

    query = "query Apps($name: String!) { app(id: $name) { name } }"
    return {
        "POST /deploy": [lambda name: Write(app(name)), with_sidecar],
        "PUT /apps/{app_name}": of_app(lambda name: Write(app(name), [name]), replicas=1),
        "DELETE /apps/{app_name}": of_app(lambda name: Write(None, [name])),
        # The sealed host has no PostgreSQL, so no database has data.
        "POST /databases/{app_name}/restore": of_database({"to": "2020-01-01T00:00:00Z", "new_name": "restored"}),
        "POST /databases/{app_name}/upgrade": of_database({"image": IMAGE, "check": True}),
        "DELETE /databases/{app_name}/upgrade": of_database(None),
        "POST /scale": of_app(lambda name: Write({"name": name, "replicas": 1})),
        "PATCH /domains/{domain}": _after(
            scene,
            lambda name: ("POST", "/deploy", app(name)),
            lambda name, _: Write({"maintenance": True, "page": "<h1>Back soon</h1>"}, [f"{name}.test"]),
        ),
        "POST /apps/{app_name}/stop": of_app(lambda name: Write(None, [name]), replicas=1),
        "POST /apps/{app_name}/start": of_app(lambda name: Write(None, [name])),
        "POST /restart": of_app(lambda name: Write({"name": name})),
        "POST /deployments": of_app(
            lambda name: Write(change(name), then=[("POST", "/deployments/{id}/execute")]), replicas=1
        ),
        "POST /deployments/{id}/execute": of_app(deployment),
        "POST /deployments/{id}/rollback": of_app(partial(deployment, executed=True)),
        "POST /deployments/{id}/dismiss": of_app(abandoned),
        "POST /deployments/{id}/promote": of_app(promotion, replicas=1),
        "POST /apps/{app_name}/rollback": of_app(revert),
        "PUT /containers/{container_id}/files": files,
        "POST /batch": batch,
        "POST /graphql": lambda name: Write({"query": query, "variables": {"name": name}, "operationName": "Apps"}),
    }


def _documents(scene: Scene) -> dict[str, Any]:
    def stack(name: str) -> Write:
        body = {"compose": documents.compose_project(name, scene.port())}
        return Write(body, [name], types=documents.compose_types(("compose",)))

    def as_yaml(body: dict[str, Any]) -> dict[str, Any]:
        return {**body, "file": yaml.safe_dump(body["file"])}

    def compose_file(name: str) -> Write:
        project = documents.compose_project(name, scene.port())
        project["services"]["web"] |= {"ports": ["127.0.0.1:8080-8081:80-81/tcp"], "volumes": ["data:/data:ro"]}
        project["services"]["web"] |= {"command": "sleep ${A:-1}", "env_file": "a.env", "mem_limit": "1G", "cpus": 0.5}
        body = {"file": project, "variables": "A=1", "files": {"a.env": {"content": "B=2"}}}
        types = {("file",): ComposeProject}
        return Write(body, [name], types=types, encode=as_yaml)

    def manifests(name: str) -> Write:
        body = {"objects": documents.manifests(name, scene.port())}
        return Write(body, types=documents.manifest_types(("objects",)))

    def release(name: str, /, **more: Any) -> dict[str, Any]:
        page = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"page": "a"}}
        job = documents.manifests(name, 0)[1]
        test = {"apiVersion": "v1", "kind": "Pod", "spec": job["spec"]["jobTemplate"]["spec"]["template"]["spec"]}
        test["metadata"] = {"name": f"{name}-test", "annotations": {"helm.sh/hook": "test", "helm.sh/hook-weight": "1"}}
        return {"chart": "charts/shop", "values": {"objects": [page, job, test], "n": 1.5}, **more}

    def of_release(body: Callable[[str], Any]) -> Recipe:
        def install(name: str) -> Request:
            return "POST", "/helm/releases", release(name, name=name)

        return _after(scene, install, lambda name, _: Write(body(name), [name]))

    of_stack = _after(
        scene, lambda name: ("PUT", f"/stacks/{name}", stack(name).body), lambda name, _: Write(None, [name])
    )

    def of_deploy(body: Any) -> Recipe:
        # Nothing creates the file of the check, so the deploy stays open.
        check = {"test": ["CMD", "test", "-e", "/never"], "start_period": "1h"}
        web = {"image": IMAGE, "command": SERVER, "healthcheck": check, "stop_signal": "SIGKILL"}
        request = {"compose": {"services": {"web": web}}, "atomic": True}
        return _after(scene, lambda name: ("PUT", f"/stacks/{name}", request), lambda name, _: Write(body, [name, "1"]))

    upload = {"chart": "shop", "archive": base64.b64encode(chart()).decode()}
    return {
        "PUT /stacks/{stack_name}": stack,
        "DELETE /stacks/{stack_name}": of_stack,
        **{f"POST /stacks/{{stack_name}}/{verb}": of_stack for verb in ("stop", "start", "restart")},
        "POST /stacks/{stack_name}/revert": _after(
            scene,
            lambda name: ("PUT", f"/stacks/{name}", stack(name).body),
            lambda name, _: Write({"checkpoint": "0", "failed": ["web"]}, [name]),
        ),
        "POST /stacks/{stack_name}/deploys/{number}/cancel": of_deploy(None),
        "POST /stacks/{stack_name}/deploys/{number}/redeploy": of_deploy({"timeout": 60}),
        "POST /stacks/{stack_name}/undo": _after(
            scene,
            lambda name: ("PUT", f"/stacks/{name}", stack(name).body),
            lambda name, _: Write({"deploy": 1, "dry_run": False, "timeout": 60}, [name]),
        ),
        "POST /variables/parse": lambda name: Write({"text": "A=1"}),
        "POST /stacks/{stack_name}/compose": compose_file,
        "PATCH /stacks/{stack_name}/settings": _after(
            scene,
            lambda name: ("PUT", f"/stacks/{name}", stack(name).body),
            lambda name, _: Write(
                {
                    "variables": {"GREETING": "hello"},
                    "services": {"web": {"variables": {"KEY": {"value": "hunter2", "secret": True}}, "replicas": 1}},
                },
                [name],
            ),
        ),
        "POST /stacks/{stack_name}/prepare-run": lambda name: Write(
            {"compose": stack(name).body["compose"], "service": "web"}, [name]
        ),
        "POST /stacks/{stack_name}/mounts": lambda name: Write(
            {"folder": "/srv/shop", "mounts": [{"service": "web", "target": "/data", "source": "./data"}]}, [name]
        ),
        "POST /stacks/{stack_name}/sources": lambda name: Write(
            {"source": "./data", "volume": "data", "sub_path": "db", "create": True}, [name]
        ),
        "POST /manifests": manifests,
        "POST /manifests/delete": lambda name: Write({"objects": documents.manifests(name, 20000)[:3]}),
        **_make_crud_recipes(
            scene, "/helm/repositories", "repository_name", lambda name: {"name": name, "url": scene.stand_ins.http}
        ),
        "POST /helm/charts/fetch": lambda name: Write(
            {"chart": "shop", "repo": scene.stand_ins.http, "version": "^1.0"}
        ),
        "POST /helm/templates": lambda name: Write(release(name, name=name, **upload)),
        "POST /helm/releases": lambda name: Write(release(name, name=name)),
        "PUT /helm/releases/{release_name}": of_release(release),
        "DELETE /helm/releases/{release_name}": of_release(lambda name: None),
        "POST /helm/releases/{release_name}/rollback": of_release(lambda name: {"revision": 1}),
        "POST /helm/releases/{release_name}/test": of_release(lambda name: {"detach": True}),
    }


def _catalog(scene: Scene) -> dict[str, Any]:
    files = {"template_files": {"book.yaml": TEMPLATE}}

    def install(template: dict[str, Any], name: str) -> Write:
        backups = {"target": {"type": "directory", "path": BACKUPS}}
        return Write({**template, "name": name, "domain": f"{name}.test", "values": {"B": "c"}, "backups": backups})

    def remove(name: str) -> Write:
        scene.daemon.data("PUT", f"/catalog/sources/{name}", files)
        return Write(None, [name])

    def upgrade(name: str) -> Write:
        scene.daemon.data(
            "POST", "/catalog/install", {**files, "name": name, "domain": f"{name}.test", "values": {"B": "c"}}
        )
        return Write({"name": name})

    search = [("GET", "/catalog/templates")]
    return {
        "POST /catalog/upgrade": [upgrade],
        "POST /catalog/install": [partial(install, {"template": "team/book"}), partial(install, files)],
        "PUT /catalog/sources/{source_name}": [
            lambda name: Write({"url": scene.stand_ins.git, "branch": "main"}, [name], then=search),
            lambda name: Write(files, [name], then=search),
        ],
        "DELETE /catalog/sources/{source_name}": remove,
    }


def _jobs(scene: Scene) -> dict[str, Any]:
    def job(name: str) -> dict[str, Any]:
        return {"name": name, "image": IMAGE, "resolve_image": False, "command": ["true"], "schedule": "0 3 * * *"}

    def run(name: str, *, stopped: bool = False) -> Write:
        scene.daemon.data("POST", "/jobs", {**job(name), "node_affinity": "disk=none"})
        run_id = scene.daemon.data("POST", f"/jobs/{name}/trigger")["run_id"]
        if stopped:
            scene.daemon.data("POST", f"/jobs/{name}/runs/{run_id}/stop")
        return Write(None, [name, run_id])

    def trigger(name: str) -> list[Request]:
        return [("POST", f"/jobs/{name}/trigger")]

    return {
        **_make_crud_recipes(scene, "/jobs", "name", job, then=trigger, actions=("suspend", "resume", "trigger")),
        "POST /jobs/{name}/runs/{run_id}/stop": run,
        "DELETE /jobs/{name}/runs/{run_id}": partial(run, stopped=True),
    }


def _pipelines(scene: Scene) -> dict[str, Any]:
    make, path = scene.daemon.data, "/cicd/pipelines"

    def pipeline(name: str) -> dict[str, Any]:
        build = {"docker_image": IMAGE, "build_command": "true"}
        notices = {"webhook_url": f"{scene.stand_ins.http}/runs"}
        return {"name": name, "repository_url": scene.stand_ins.git, "branch": "main", "build_config": build, **notices}

    def of_pipeline(write: Callable[[str], Write]) -> Recipe:
        return _after(scene, lambda name: ("POST", path, pipeline(name)), lambda name, _: write(name))

    source = {"repository_url": scene.stand_ins.git, "branch": "main", "stack_config": {"path": "none"}}

    def of_git_stack(write: Callable[[str], Write]) -> Recipe:
        return _after(scene, lambda name: ("PUT", f"/stacks/{name}/source", source), lambda name, _: write(name))

    def run(name: str, *, ended: bool = False) -> Write:
        endless = {"build_config": {"docker_image": IMAGE, "build_command": "sleep 9999"}}
        make("PUT", f"{path}/{name}", pipeline(name) | endless)
        run_id = make("POST", f"{path}/{name}/trigger")["run_id"]
        if ended:
            make("POST", f"{path}/{name}/runs/{run_id}/cancel")
        return Write(None, [name, run_id])

    def push(name: str) -> Write:
        hook = make("POST", f"{path}/{name}/webhook")
        commit = {"id": scene.stand_ins.commit, "message": "Begin", "author": {"name": "Ann"}, "added": ["a"]}
        body = {"ref": "refs/heads/main", "after": commit["id"], "commits": [commit]}
        headers = {"X-Gitlab-Token": hook["secret"], "X-Gitea-Delivery": name}
        return Write(body, [hook["path"].rpartition("/")[2]], headers=headers)

    def pull_request(name: str) -> Write:
        config = {"previews": {"domain": "preview.example", "isolated": False}}
        make(
            "POST",
            path,
            {"name": name, "namespace": name, "repository_url": scene.stand_ins.git, "stack_config": config},
        )
        hook = make("POST", f"{path}/{name}/webhook")
        branch = {"ref": "main", "sha": scene.stand_ins.commit, "label": "main", "repo": {"id": 1}}
        request = {"number": 1, "state": "open", "title": "Add", "updated_at": "2999-01-01T00:00:00Z"}
        body = {"pull_request": {**request, "head": {**branch, "ref": "cart"}, "base": branch}}
        return Write(body, [hook["path"].rpartition("/")[2]], headers={"X-Gitlab-Token": hook["secret"]})

    def preview(name: str) -> Write:
        event = pull_request(name)
        headers = {header: text.encode() for header, text in event.headers.items()}
        scene.daemon.send("POST", f"/cicd/webhooks/{event.variables[0]}", event.body, headers).raise_for_status()
        return Write(None, [name, "1"])

    def trigger(name: str) -> list[Request]:
        return [("POST", f"{path}/{name}/trigger")]

    return {
        **_make_crud_recipes(scene, path, "id", pipeline, then=trigger, actions=["webhook"]),
        f"POST {path}/{{id}}/trigger": of_pipeline(lambda name: Write({}, [name])),
        f"POST {path}/{{id}}/runs/{{run_id}}/cancel": of_pipeline(run),
        f"POST {path}/{{id}}/runs/{{run_id}}/rerun": of_pipeline(partial(run, ended=True)),
        "POST /cicd/webhooks/{hook_id}": [of_pipeline(push), pull_request],
        "DELETE /stacks/{stack_name}/previews/{number}": preview,
        "PUT /stacks/{stack_name}/source": lambda name: Write(source, [name]),
        "POST /stacks/{stack_name}/inspect": lambda name: Write({"repository_url": scene.stand_ins.git}, [name]),
        "DELETE /stacks/{stack_name}/source": of_git_stack(lambda name: Write(None, [name])),
        # The repository has no commit that can be deployed.
        "POST /stacks/{stack_name}/rollback": of_git_stack(lambda name: Write({}, [name], status=409)),
    }


def _volumes(scene: Scene) -> dict[str, Any]:
    make = scene.daemon.data

    def volume(name: str, **more: Any) -> dict[str, Any]:
        return {"name": name, "node": "node-1", **more}

    def mount(name: str) -> list[Request]:
        return [("POST", "/deploy", _idle_app(name, replicas=1, volumes=[{"name": name, "mount_path": "/data"}]))]

    def of_volume(write: Callable[[str], Write]) -> Recipe:
        def filled(name: str) -> Write:
            make("POST", "/volumes/create", volume(name))
            make("PUT", f"/volumes/{name}/restore", archive({"file": "text"}, compressed=True))
            return write(name)

        return filled

    def schedule(name: str) -> dict[str, Any]:
        target = {"type": "directory", "path": BACKUPS}
        return {"name": name, "volume": "data", "schedule": "0 3 * * *", "target": target}

    def from_backup(name: str) -> Write:
        make("POST", "/backup-schedules", schedule(name) | {"volume": name})
        make("POST", f"/backup-schedules/{name}/run")
        path = f"/backup-schedules/{name}/backups"
        wait_until(lambda: make("GET", path)["backups"], PATIENCE_S, "a backup", poll_s=0.3)
        return Write({"schedule": name}, [name])

    def rollback(name: str) -> Write:
        make("POST", f"/volumes/{name}/snapshots", {"name": f"{name}-copy"})
        return Write({"snapshot": f"{name}-copy"}, [name])

    def undo(name: str) -> Write:
        make("PUT", f"/volumes/{name}/restore", archive({"a": "b"}, compressed=True))
        return Write({}, [name])

    def run(name: str) -> list[Request]:
        return [("POST", f"/backup-schedules/{name}/run")]

    kinds = (
        {},
        {"type": "hostpath", "path": "/tmp"},
        {"type": "nfs", "node": None, "server": "127.0.0.1", "path": "/x"},
    )

    index = {"index.json": '{"entries": {"a": ["directory"]}}'}
    one = "/volumes/{volume_name}"
    return {
        "POST /volumes/create": [
            lambda name, more=more: Write(volume(name, **more), then=mount(name)) for more in kinds
        ],
        f"DELETE {one}": of_volume(lambda name: Write(None, [name])),
        f"PATCH {one}": of_volume(lambda name: Write({"max_loss": "30s"}, [name])),
        f"POST {one}/promote": of_volume(lambda name: Write({}, [name], status=409)),
        "POST /volumes/delete": of_volume(lambda name: Write({"name": name})),
        f"PUT {one}/restore": of_volume(lambda name: Write(archive({"a": "b"}, compressed=True), [name])),
        f"POST {one}/restore": of_volume(from_backup),
        f"PUT {one}/file": of_volume(lambda name: Write(b"text", [name], {"path": "/note.txt", "version": "none"})),
        f"PUT {one}/sync": of_volume(lambda name: Write(archive(index, compressed=True), [name])),
        f"POST {one}/clone": of_volume(lambda name: Write({"name": f"{name}-copy"}, [name])),
        f"POST {one}/snapshots": of_volume(lambda name: Write({"name": f"{name}-copy"}, [name])),
        f"POST {one}/reset": of_volume(lambda name: Write(None, [name], status=409)),
        # Only a node that was lost has kept copies.
        "POST /kept-copies/{copy_id}/recover": lambda name: Write({}, [name], status=404),
        "POST /kept-copies/{copy_id}/restore": lambda name: Write({}, [name], status=404),
        "DELETE /kept-copies/{copy_id}": lambda name: Write(None, [name], status=404),
        f"POST {one}/rollback": of_volume(rollback),
        f"POST {one}/undo": of_volume(undo),
        f"POST {one}/separations": of_volume(lambda name: Write({"source": "./data", "stack": "shop"}, [name])),
        f"POST {one}/move": of_volume(lambda name: Write({"node": "node-1"}, [name], status=409)),
        f"DELETE {one}/move": of_volume(lambda name: Write(None, [name], status=409)),
        **_make_crud_recipes(scene, "/backup-schedules", "name", schedule, then=run, actions=["run"]),
        "POST /backup-schedules/{name}/verify": of_volume(lambda name: replace(from_backup(name), body=None)),
    }


def _backup_policy(scene: Scene) -> dict[str, Any]:
    policy = {"target": {"type": "directory", "path": BACKUPS}, "passphrase": PASSWORD, "schedule": "@yearly"}

    def with_policy(write: Write) -> Recipe:
        def make(name: str) -> Write:
            if scene.daemon.send("GET", "/backups/policy").status_code == 404:
                scene.daemon.data("PUT", "/backups/policy", policy)
            return write

        return make

    passphrase = {"passphrase": PASSWORD}
    settings = {"schedule": "@yearly", "exclude": ["/srv"], "max_freeze": "1s"}
    return {
        "PUT /backups/policy": lambda name: Write(policy, undo=[("DELETE", "/backups/policy")]),
        "PATCH /backups/policy": with_policy(Write({"schedule": "@yearly", "keep": {"last": 1}})),
        "DELETE /backups/policy": with_policy(Write()),
        "POST /backups/passphrase": with_policy(Write(passphrase, undo=[("POST", "/backups/passphrase", passphrase)])),
        "POST /backups/run": with_policy(Write({"stacks": ["default"]})),
        "POST /stacks/{stack_name}/restores": with_policy(Write({"point": "2001-01-01"}, ["default"], status=404)),
        "POST /stacks/{stack_name}/rollback-data": lambda name: Write({"to": 1}, [name], status=404),
        "POST /stacks/{stack_name}/clone": lambda name: Write({"target": f"{name}-copy"}, [name], status=404),
        "POST /backups/verify": with_policy(Write({"stacks": ["default"], "point": "2001-01-01"})),
        "POST /stacks/{stack_name}/recover": lambda name: Write({"dry_run": False}, [name], status=404),
        "POST /stacks/{stack_name}/restores/undo": lambda name: Write({"dry_run": False}, [name], status=404),
        "PUT /backups/stacks/{stack_name}": lambda name: Write(settings, ["default"]),
        "DELETE /backups/stacks/{stack_name}/points/{point_id}": with_policy(Write(None, ["default", "1"], status=404)),
        "POST /backups/stacks/{stack_name}/points/{point_id}/pin": with_policy(
            Write(None, ["default", "1"], status=404)
        ),
        "POST /backups/stacks/{stack_name}/points/{point_id}/unpin": with_policy(
            Write(None, ["default", "1"], status=404)
        ),
    }


def _contents(scene: Scene) -> dict[str, Any]:
    samples = Samples(scene.stand_ins)

    def mount(kind: str, name: str) -> list[Request]:
        mounts = [{"name": name, "target": "/file"}, {"name": name, "env": "VALUE"}]
        return [("POST", "/deploy", _idle_app(name, replicas=1, **{kind: mounts}))]

    def tested(kind: str, name: str) -> list[Request]:
        target = samples.around("AlertReceiver", kind, {})[kind] | {"secret": name}
        return [("POST", "/alert-receivers", {"name": name, kind: target}), ("POST", f"/alert-receivers/{name}/test")]

    def export(name: str) -> list[Request]:
        return [("POST", "/observability/logging/configure", {"secret": name}), ("POST", "/observability/logging/test")]

    def guard(name: str) -> list[Request]:
        routes = [{"domain": f"{name}.test", "basic_auth": name}]
        return [("POST", "/deploy", _idle_app(name, ports=[{"container_port": 80}], routes=routes))]

    def clone(name: str) -> list[Request]:
        pipeline = {"name": name, "repository_url": scene.stand_ins.git, "repository_secret": name}
        pipeline |= {"build_config": {"docker_image": IMAGE, "build_command": "true"}}
        pipeline |= {"status_config": samples.of_type("CommitStatus") | {"secret": name}}
        return [("POST", "/cicd/pipelines", pipeline), ("POST", f"/cicd/pipelines/{name}/trigger")]

    def secret(name: str, value: str = LOGIN) -> dict[str, Any]:
        return {"name": name, "value": value}

    def registry_login(name: str) -> Write:
        body = {**secret(name), "type": "registry", "host": "registry.test", "username": "ann"}
        return Write(body, then=[("POST", "/images/pull", {"image": IMAGE})])

    def certificate(name: str) -> dict[str, Any]:
        bundle = self_signed(f"{name}.test")
        return {"certificate": bundle.chain, "key": bundle.key}

    def domain(name: str) -> list[Request]:
        routes = [{"domain": f"{name}.test", "tls": name}]
        return [("POST", "/deploy", _idle_app(name, ports=[{"container_port": 80}], routes=routes))]

    def renewal(name: str) -> Write:
        routes = [{"domain": f"{name}.test"}]
        scene.daemon.data("POST", "/deploy", _idle_app(name, ports=[{"container_port": 80}], routes=routes))
        path = f"/certificates/{name}.test"
        wait_until(lambda: scene.daemon.send("GET", path).is_success, PATIENCE_S, "a certificate", poll_s=0.3)
        return Write(None, [f"{name}.test"])

    uses: list[tuple[str, Callable[[str], list[Request]]]] = [
        (LOGIN, partial(mount, "secrets")),
        (LOGIN, partial(tested, "email")),
        ("t0ken", partial(tested, "webhook")),
        (scene.stand_ins.http, partial(tested, "slack")),
        ("t0ken", export),
        ("ann:$5$salt$" + "a" * 43, guard),
        ("t0ken", clone),
        ("t0ken", lambda name: [("POST", "/cloud/providers", scene.provider(name) | {"secret": name})]),
    ]
    secrets, creation = "/security/secrets", "/security/secrets/create"
    return {
        **_make_crud_recipes(
            scene, secrets, "secret_name", secret, creation=creation, change=lambda name: {"value": "new"}
        ),
        f"POST {creation}": [
            *(lambda name, value=value, use=use: Write(secret(name, value), then=use(name)) for value, use in uses),
            registry_login,
        ],
        f"POST {secrets}/keygen": [lambda name: Write({"name": name})],
        **_make_crud_recipes(
            *(scene, "/config-files", "config_file_name", lambda name: {"name": name, "content": "text"}),
            change=lambda name: {"content": "new"},
            then=partial(mount, "configs"),
        ),
        **_make_crud_recipes(
            *(scene, "/certificates", "certificate_name", lambda name: {"name": name, **certificate(name)}),
            change=certificate,
            then=domain,
        ),
        "POST /certificates/{certificate_name}/renew": renewal,
    }


def _network(scene: Scene) -> dict[str, Any]:
    def ports() -> dict[str, Any]:
        return {"ports": [{"port": 80, "host_port": scene.port()}], "endpoints": [{"ip_address": "10.1.0.1"}]}

    def of_app(name: str) -> Write:
        scene.daemon.data("POST", "/deploy", _idle_app(name, replicas=1, ports=[{"container_port": 80}]))
        return Write({"session_affinity": "client-ip"}, [name])

    def policy(name: str) -> dict[str, Any]:
        return {"name": name, "namespace": "default", "selector": {"labels": {"app": name}}, "ingress_rules": [{}]}

    def selected(name: str) -> list[Request]:
        return [("POST", "/deploy", _idle_app(name, replicas=1))]

    def image_policy(name: str) -> dict[str, Any]:
        return {"id": name, "namespaces": ["default"], "enforce": False}

    def judged(name: str) -> list[Request]:
        # An enforced policy rightly refuses the deploys of the following cases.
        return [*selected(name), ("DELETE", f"/security/policies/{name}")]

    def address() -> dict[str, Any]:
        # The sealed host is alone in its subnet, so every other address there is free.
        subnet = scene.daemon.address.rpartition(".")[0]
        return {"address": f"{subnet}.{100 + scene.port() % 150}", "interface": "eth0"}

    services = _make_crud_recipes(
        scene, "/services", "service_name", lambda name: {"name": name, **ports()}, change=lambda _: ports()
    )
    return {
        **services,
        "PUT /services/{service_name}": [services["PUT /services/{service_name}"], of_app],
        **_make_crud_recipes(scene, "/security/network-policies", "policy_name", policy, then=selected),
        **_make_crud_recipes(scene, "/security/policies", "policy_id", image_policy, then=judged),
        "POST /security/scan": lambda name: Write({"image": IMAGE}, status=503),
        "POST /addresses": lambda name: Write(address()),
        "DELETE /addresses/{address}": _after(
            scene, lambda name: ("POST", "/addresses", address()), lambda name, made: Write(None, [made["address"]])
        ),
        "PUT /overlay": lambda name: Write({"encryption": "off"}, undo=[("PUT", "/overlay", {"encryption": "off"})]),
        "POST /overlay/ranges": lambda name: Write({"range": f"172.{16 + scene.port() % 8}.{scene.port() % 250}.0/24"}),
    }


def _outside(scene: Scene) -> dict[str, Any]:
    make, http = scene.daemon.data, scene.stand_ins.http

    def export(kind: str, endpoint: str) -> Recipe:
        return lambda name: Write({"endpoint": endpoint}, then=[("POST", f"/observability/{kind}/test")])

    def machine(name: str) -> dict[str, Any]:
        return {"name": name, "provider": "cloud", "instance_type": "cx11", "join": False}

    def of_machine(name: str) -> Write:
        make("POST", "/cloud/instances", machine(name))
        return Write(None, [name])

    def pool(name: str) -> dict[str, Any]:
        return {"name": name, "max": 1, "provider": "cloud", "instance_type": "cx11"}

    def alert(name: str) -> Write:
        alerts = wait_until(lambda: make("GET", "/alerts")["alerts"], PATIENCE_S, "an alert", poll_s=0.3)
        return Write(None, [alerts[0]["id"]])

    def build(name: str) -> Write:
        query = {"image": f"{name}:1", "options": {}}
        return Write(archive({"Dockerfile": DOCKERFILE}), query=query, types={("?", "options"): BuildOptions})

    def removal(name: str) -> Write:
        scene.daemon.send("POST", f"/images/build?image={name}:1", archive({"Dockerfile": DOCKERFILE}))
        return Write({"image": f"{name}:1"})

    def test(name: str) -> list[Request]:
        return [("POST", f"/alert-receivers/{name}/test")]

    def receiver(name: str) -> dict[str, Any]:
        return {"name": name, "webhook": {"url": http}}

    logs = (http, f"{http}/loki/api/v1/push", f"{http}/v1/logs", scene.stand_ins.syslog)
    login = {"host": http.removeprefix("http://"), "username": "ann", "password": "secret"}
    return {
        **_make_crud_recipes(scene, "/alert-receivers", "receiver_name", receiver, then=test, actions=["test"]),
        **_make_crud_recipes(
            scene, "/silences", "silence_name", lambda name: {"name": name, "subject": name, "until": "2099-01-01"}
        ),
        "POST /alerts/{id}/acknowledge": alert,
        "POST /observability/metrics/configure": lambda name: Write({"port": scene.port()}),
        "POST /observability/tracing/configure": [export("tracing", f"{http}/{end}") for end in ("api/traces", "")],
        "POST /observability/logging/configure": [export("logging", endpoint) for endpoint in logs],
        **{f"POST /observability/{kind}/test": _export_test(scene, kind) for kind in ("logging", "tracing")},
        **{f"PUT /observability/{kind}/owner": _export_test(scene, kind, _OWNER) for kind in ("logging", "tracing")},
        "PUT /apps/{app_name}/image-updates/owner": _after(
            scene,
            lambda name: ("POST", "/deploy", _idle_app(name, resolve_image=True, image_updates={"mode": "notify"})),
            lambda name, _: Write(_OWNER, [name]),
        ),
        **_make_crud_recipes(scene, "/cloud/providers", "provider_name", scene.provider),
        **_make_crud_recipes(scene, "/cloud/pools", "pool_name", pool),
        "POST /cloud/instances": lambda name: Write(machine(name)),
        "DELETE /cloud/instances/{machine_name}": of_machine,
        "POST /cloud/instances/{machine_name}/start": of_machine,
        "POST /cloud/instances/{machine_name}/stop": of_machine,
        "POST /images/pull": lambda name: Write({"image": IMAGE}),
        "POST /images/check-login": lambda name: Write(login),
        "POST /images/prune": lambda name: Write({"dry_run": True}),
        "POST /images/build": build,
        "POST /images/remove": removal,
    }


def _export_test(scene: Scene, kind: str, body: Any = None) -> Recipe:
    configure = ("POST", f"/observability/{kind}/configure", {"endpoint": scene.stand_ins.http})
    return _after(scene, lambda name: configure, lambda name, _: Write(body))


def _cluster(scene: Scene) -> dict[str, Any]:
    make, node = scene.daemon.data, "/nodes/{node_id}"
    samples = Samples(scene.stand_ins)
    texts = {"domains.email": "ops@mail.test", "domains.trusted_proxies": "10.0.0.0/8", "metrics.collectors": "node"}
    texts["domains.api"] = "dashboard.test"
    texts |= {"domains.acme_profile": "tlsserver", "domains.dns_resolvers": "127.0.0.1"}
    texts["domains.dns_provider"] = "rfc2136"
    texts |= dict.fromkeys(("domains.acme_directory", "domains.dns_hook"), scene.stand_ins.http)

    def setting(key: str, value: Any, name: str) -> Write:
        valid = texts.get(key) or (
            value if value != "" else samples.of_field(key.rpartition("_")[2].rpartition(".")[2])
        )
        then: list[Request] = []
        if key.startswith("domains."):
            routes = [{"domain": f"{name}.test"}]
            then = [("POST", "/deploy", _idle_app(name, ports=[{"container_port": 80}], routes=routes))]
        body = {"value": "login" if valid is None else valid}
        return Write(body, [key], then=then, closes_domains=key in ("domains.http_port", "domains.https_port"))

    def gossip_key(name: str) -> Write:
        return Write(None, [make("POST", "/cluster/keys")["fingerprint"]])

    def join_token(name: str) -> Write:
        return Write(None, [make("POST", "/cluster/join-tokens", {})["id"]])

    back = [("POST", "/nodes/node-1/maintenance", {"enable": False})]
    settings = make("GET", "/config?limit=1000")["settings"]
    return {
        f"DELETE {node}": lambda name: Write(None, ["node-2"], status=404),
        f"POST {node}/lock-out": lambda name: Write({"force": True}, ["node-2"], status=404),
        f"POST {node}/leave": lambda name: Write(None, ["node-2"], status=404),
        # The daemon is no service and has no `reboot_command`, so it refuses whatever the sweep makes of this.
        "POST /cluster/reboot": lambda name: Write({"nodes": ["node-1"], "dry_run": True}),
        "POST /cluster/reboot/cancel": lambda name: Write(None, status=409),
        f"POST {node}/maintenance": lambda name: Write({"enable": True, "drain": False}, ["node-1"], undo=back),
        f"PUT {node}/labels": lambda name: Write({"labels": {"zone": "a"}}, ["node-1"]),
        f"PATCH {node}/labels": lambda name: Write({"labels": {"zone": "a"}}, ["node-1"]),
        **_make_crud_recipes(scene, "/priority-classes", "name", lambda name: {"name": name, "value": 0}),
        "PUT /config/{key}": [partial(setting, each["key"], each["value"]) for each in settings],
        "DELETE /config/{key}": lambda name: Write(None, ["images.prune"]),
        "POST /cluster/join-tokens": lambda name: Write({}),
        "DELETE /cluster/join-tokens/{token_id}": join_token,
        "POST /cluster/transfer-leader": lambda name: Write({}, status=409),
        "POST /cluster/upgrade": lambda name: Write({"dry_run": True}),
        "POST /cluster/upgrade/cancel": lambda name: Write(None, status=409),
        "POST /cluster/keys": lambda name: Write({"key": base64.b64encode(name.encode().ljust(32)).decode()}),
        "POST /cluster/keys/{fingerprint}/use": gossip_key,
        "DELETE /cluster/keys/{fingerprint}": gossip_key,
    }


def _access(scene: Scene) -> dict[str, Any]:
    make, tenant = scene.daemon.data, "/tenants/{tenant_id}"

    def user(name: str) -> dict[str, Any]:
        return {"username": name, "password": PASSWORD}

    def of_user(body: Any) -> Recipe:
        return _after(scene, lambda name: ("POST", "/users", user(name)), lambda name, _: Write(body, [name]))

    def new_tenant(name: str) -> dict[str, Any]:
        return {"id": name, "name": name, "namespaces": [name]}

    def inside(name: str) -> list[Request]:
        resources = {"cpu": 0.01, "cpu_limit": 1, "memory": "8M", "memory_limit": "64M"}
        app = _idle_app(f"{name}/app", replicas=1, resources=resources)
        return [("POST", "/deploy", app), ("POST", "/volumes/create", {"name": f"{name}/data"})]

    def of_tenant(write: Callable[[str], Write]) -> Recipe:
        return _after(scene, lambda name: ("POST", "/tenants", new_tenant(name)), lambda name, _: write(name))

    def with_used_secret(name: str) -> Write:
        make("POST", "/security/secrets/create", {"name": f"{name}/hook", "value": scene.stand_ins.http})
        make("POST", "/alert-receivers", {"name": name, "slack": {"secret": f"{name}/hook"}})
        return Write(None, [name], {"cascade": True}, status=409)

    def second(name: str, kind: str, body: dict[str, Any]) -> Write:
        make("POST", f"/tenants/{name}/{kind}", body)
        return Write(None, [name, f"{name}-2"])

    def login(name: str) -> Write:
        make("POST", "/users", user(name))
        return Write(user(name))

    def login_provider(name: str) -> dict[str, Any]:
        return scene.describe_login_provider(name, f"{scene.stand_ins.openid.url}/{name}")

    def sign_on(name: str) -> Write:
        flow = make("POST", "/auth/sso/start", {"provider": "company"})
        answer = scene.stand_ins.openid.authorise(flow["authorization_url"])
        return Write({"provider": "company", "flow": flow["flow"], **answer})

    def logout(name: str) -> Write:
        token = make("POST", "/auth/login", {"username": "admin", "password": PASSWORD})["token"]
        return Write(headers={"Authorization": f"Bearer {token}"})

    def enter(name: str) -> Write:
        make("PUT", "/config/domains.api", {"value": "hive.test"})
        make("POST", "/groups", {"name": name, "members": ["admin"]})
        route = {"domain": f"{name}.test", "login": {"groups": [name]}}
        make("POST", "/deploy", {**_idle_app(name), "ports": [{"container_port": 80}], "routes": [route]})
        return replace(logout(name), body={"ticket": scene.fetch_ticket(f"{name}.test")}, closes_domains=True)

    def send_as(headers: Mapping[str, str], path: str, body: Any) -> Any:
        answer = scene.daemon.send("POST", path, body, {name: text.encode() for name, text in headers.items()})
        if not answer.is_success:
            raise Refused(f"POST {path}: {answer.status_code} {answer.text[:600]}")
        return answer.json()["data"]

    def begin_totp(name: str) -> Write:
        make("POST", "/users", user(name))
        token = make("POST", "/auth/login", user(name))["token"]
        return Write({"password": PASSWORD}, headers={"Authorization": f"Bearer {token}"})

    def confirm_totp(name: str) -> Write:
        begin = begin_totp(name)
        url = send_as(begin.headers, "/auth/totp", begin.body)["otpauth_url"]
        return Write({"code": compute_code(url, time.time())}, headers=begin.headers)

    def change_totp(name: str) -> Write:
        confirm = confirm_totp(name)
        codes = send_as(confirm.headers, "/auth/totp/confirm", confirm.body)["recovery_codes"]
        return Write({"password": PASSWORD, "code": codes[0]}, headers=confirm.headers)

    def reset_totp(name: str) -> Write:
        change_totp(name)
        return Write(None, [name])

    def key(name: str) -> Write:
        return Write(None, [make("POST", "/auth/api-keys", {"name": name})["id"]])

    members = {"roles": ["viewer"], "members": ["admin"]}
    permissions = {"permissions": [{"verb": "read", "resource": "apps"}]}
    return {
        **_make_crud_recipes(
            *(scene, "/tenants", "tenant_id", new_tenant),
            change=lambda name: {"name": name},
            then=inside,
            actions=("suspend", "resume"),
        ),
        f"DELETE {tenant}": [of_tenant(lambda name: Write(None, [name])), of_tenant(with_used_secret)],
        f"PUT {tenant}/quotas": of_tenant(lambda name: Write({}, [name], then=inside(name))),
        f"POST {tenant}/namespaces": of_tenant(lambda name: Write({"namespace": f"{name}-2"}, [name])),
        f"DELETE {tenant}/namespaces/{{namespace}}": of_tenant(
            lambda name: second(name, "namespaces", {"namespace": f"{name}-2"})
        ),
        f"POST {tenant}/namespaces/{{namespace}}/grants": of_tenant(
            lambda name: Write({"ownership": "legacy"}, [name, name])
        ),
        f"POST {tenant}/members": of_tenant(lambda name: Write(user(name), [name])),
        f"DELETE {tenant}/members/{{user_id}}": of_tenant(lambda name: second(name, "members", user(f"{name}-2"))),
        **_make_crud_recipes(scene, "/users", "user_id", user),
        "PUT /users/{user_id}/password": of_user({"password": f"{PASSWORD}!"}),
        "PUT /users/{user_id}/role": of_user({"role": "viewer"}),
        **_make_crud_recipes(
            scene, "/groups", "group_name", lambda name: {"name": name, **members}, change=lambda _: members
        ),
        **_make_crud_recipes(
            scene, "/roles", "role_name", lambda name: {"name": name, **permissions}, change=lambda _: permissions
        ),
        "POST /auth/login": login,
        **_make_crud_recipes(scene, "/login-providers", "provider_name", login_provider),
        "POST /auth/sso/start": lambda name: Write({"provider": "company"}),
        "POST /auth/sso/finish": sign_on,
        "POST /auth/logout": logout,
        "POST /auth/route-logins": enter,
        "POST /auth/totp": begin_totp,
        "POST /auth/totp/confirm": confirm_totp,
        "POST /auth/totp/recovery-codes": change_totp,
        "POST /auth/totp/disable": change_totp,
        "DELETE /users/{user_id}/totp": reset_totp,
        "POST /auth/api-keys": lambda name: Write({"name": name}),
        "DELETE /auth/api-keys/{key_id}": key,
    }
