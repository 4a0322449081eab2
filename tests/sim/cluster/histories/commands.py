"""The user's commands. Each sends its requests, and follows its operation to the end."""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import trio

from tests.sim.cluster.histories.files import NEIGHBOURS
from tests.sim.cluster.histories.migrations import check_backup
from tests.sim.cluster.histories.neighbours import FOLDER, Neighbours
from tests.sim.cluster.histories.pauses import get_extension
from tests.sim.cluster.histories.project import DATABASES, EXTENSIONS, STACK, Project
from tests.sim.cluster.histories.record import Effect, Operation
from tests.sim.cluster.histories.settings import CHOICES, COMMON_VALUES, make_change, make_request
from tests.sim.cluster.histories.user import User

CLONE = "staging"
PASSPHRASE = "correct horse"
SCHEDULE = "nightly"
DEPLOY_OPTIONS = ("now", "prune", "webhook")
REPOSITORY = "https://git.example/shop"
_STOP_S = 30
FILE_ROLES = ("files", "no-files")
ROLES = ("data", "data", "web", "migration", "leader", "spare")


class NotAccepted(Exception):
    """The cluster has refused a command or not responded, or the command has nothing to act on."""


@dataclass(frozen=True)
class Command:
    """`routes`: the writes that it sends, in order. `choices`: the arguments that histories draw from."""

    run: Callable[[Call], Awaitable[object]]
    routes: Sequence[str]
    effect: Effect
    choices: Sequence[str]


COMMANDS: dict[str, Command] = {}


class Call:
    """One run of a command."""

    def __init__(self, user: User, operation: Operation) -> None:
        self.user = user
        self.operation = operation
        self.arguments = operation.step[1:]
        self._routes = iter(COMMANDS[operation.name].routes)

    async def send(self, body: Any = None, query: dict[str, Any] | None = None, **variables: object) -> Any:
        """Send the command's next write, and return the response's data. Raises NotAccepted."""
        return await self.send_to(next(self._routes), body, query, **variables)

    async def send_to(
        self, route: str, body: Any = None, query: dict[str, Any] | None = None, **variables: object
    ) -> Any:
        method, template = route.split()
        path = template.format_map({"stack_name": STACK, "volume_name": self.user.project.volume, **variables})
        response = await self.user.request(method, path, body, query)
        if not response.is_ok:
            is_known = 400 <= response.status < 500 and "response" not in response.message
            self.operation.status = "refused" if is_known else "unknown"
            raise NotAccepted(f"{response.status} {response.message}")
        return response.data

    def require(self, value: Any, what: str) -> Any:
        if not value:
            self.operation.status = "refused"
            raise NotAccepted(f"there is no {what}")
        return value

    async def find_node(self, *, is_departure: bool = False) -> str:
        """Return the name of the node in the first argument. One node of three may depart."""
        user = self.user
        self.operation.node = await user.find_node(self.arguments[0])
        if is_departure:
            is_whole = not user.departed and not any(
                each.is_open and each is not self.operation for each in user.record.list_operations(Effect.LOSES_NODE)
            )
            self.require(is_whole and len(user.cluster.nodes) == 3, "node to spare")
        return user.cluster.node(self.operation.node).name

    async def follow(self, path: str) -> None:
        """Follow a deploy or restore until it is final, or is deleted with its stack."""
        operation, created_at = self.operation, None

        def has_ended(data: Any) -> bool:
            nonlocal created_at
            if data is None or created_at not in (None, data["created_at"]):
                operation.status = "removed"
                return True
            created_at = data["created_at"]
            if data["status"] != operation.status:
                self.user.record.note(f"{operation} is {data['status']}: {data['message']}")
            operation.status, operation.message = data["status"], data["message"]
            operation.is_applied, operation.warnings = data.get("applied", False), data["warnings"]
            return bool(data["is_final"])

        await self.user.watch(path, has_ended)

    async def follow_deploy(self, response: Any) -> None:
        self.operation.number = self.require(response["deploy"], "change")
        await self.follow(f"/stacks/{STACK}/deploys/{response['deploy']}")

    async def follow_run(self, response: Any) -> None:
        """Follow a run until it ends or has submitted its deploy, and then that deploy."""
        user, operation = self.user, self.operation
        operation.run_id, operation.status, operation.effect = response["run_id"], "building", Effect.NONE
        while True:
            run = await user.request("GET", f"{_PIPELINE}/runs/{operation.run_id}", query={"consistent": "true"})
            has_ended = run.status == 404 or (run.is_ok and run.data["status"] not in ("pending", "running"))
            deploys = await user.list(f"/stacks/{STACK}/deploys", consistent="true") if operation.effect else []
            if own := [each["number"] for each in deploys if each["source"]["run_id"] == operation.run_id]:
                return await self.follow_deploy({"deploy": own[0]})
            if has_ended:
                # The deploy may have been deleted with the stack.
                operation.status = "removed" if run.status == 404 and operation.effect else "refused"
                raise NotAccepted(run.data["message"] if run.is_ok else run.message)
            await trio.sleep(0.25 if operation.effect or operation.run_id in user.record.building else 1)

    async def follow_restore(self, response: Any) -> None:
        self.operation.number = response["number"]
        self.operation.data_at_s = self.user.read_time(response["data_at"])
        await self.follow(f"/stacks/{response['stack']}/restores/{response['number']}")


_Run = Callable[[Call], Awaitable[object]]


def _command(
    name: str, *routes: str, effect: Effect = Effect.NONE, choices: Sequence[str] = ("",)
) -> Callable[[_Run], _Run]:
    def register(run: _Run) -> _Run:
        COMMANDS[name] = Command(run, routes, effect, choices)
        return run

    return register


def _add_request(name: str, route: str, /, body: Any = None, effect: Effect = Effect.NONE, **variables: str) -> None:
    """Add a command that is one constant request."""
    _command(name, route, effect=effect)(lambda call: call.send(body, None, **variables))


# Stacks

_STACK = "/stacks/{stack_name}"
_PIPELINE = f"/cicd/pipelines/{STACK}"
_CONNECT = f"PUT {_STACK}/source"


@_command("deploy", f"POST {_STACK}/compose", f"PUT {_STACK}", effect=Effect.DEPLOYS)
async def _deploy(call: Call) -> None:
    """The arguments are edits of the project, and the `DEPLOY_OPTIONS`: `now` for an immediate deploy, and `prune`.

    A push is atomic, and prunes. With `webhook`, the git server starts its run instead of the user.
    """
    user = call.user
    project = user.project = user.project.edit(each for each in call.arguments if each not in DEPLOY_OPTIONS)
    user.record.projects[project.version] = project
    await _deploy_files(call, project, call.arguments)


@_command("deploy-again", f"POST {_STACK}/compose", f"PUT {_STACK}", effect=Effect.DEPLOYS)
async def _deploy_again(call: Call) -> None:
    """Deploy the files of the version in the argument, or else the newest ones. A push resets the branch to them."""
    projects = call.require(call.user.record.projects, "project")
    await _deploy_files(call, projects[int(call.arguments[0]) if call.arguments else max(projects)], ())


async def _deploy_files(call: Call, project: Project, options: Sequence[str]) -> None:
    user, operation = call.user, call.operation
    operation.version, operation.reads_files = project.version, True
    if user.record.history.is_git:
        user.commits[user.repository.push(project.make_commit())] = project.version
        if await user.get(_PIPELINE, consistent="true") is None:
            await call.follow_run(await call.send_to(_CONNECT, {"repository_url": REPOSITORY}))
        elif "webhook" in options:
            await call.follow_run(await _deliver_push(call))
        else:
            await call.follow_run(await call.send_to(f"POST {_PIPELINE}/trigger"))
        return
    operation.is_atomic = "now" not in options
    read = await call.send(project.make_files())
    body = {"compose": read["compose"], "source": read["source"], "atomic": operation.is_atomic}
    # Files that share nothing with the stack may be another project's, so the manual asks for `--prune`.
    present = {name for each in user.record.list_running() for name in (each.service, each.volume)}
    is_unrelated = bool(present) and present.isdisjoint((project.db, project.web, project.volume))
    prunes = "prune" in options or is_unrelated
    await call.follow_deploy(await call.send(body | ({"prune": True} if prunes else {})))


async def _deliver_push(call: Call) -> Any:
    """Create a webhook, and report the newest commit to it."""
    user, hook = call.user, await call.send_to(f"POST {_PIPELINE}/webhook")
    call.operation.is_automatic = True
    event = {"ref": "refs/heads/main", "after": user.repository.head}
    path = hook["path"].removeprefix("/api")
    response = await user.request("POST", path, event, {"namespace": None}, token=hook["secret"])
    call.require(response.is_ok and response.data["run_id"], f"run for the push: {response.message}")
    return response.data


_ROLLBACK_FLAGS = ("", "", "keep-secrets")


def _make_rollback_body(call: Call) -> dict[str, bool] | None:
    return {"keep_secrets": True} if call.operation.keeps_secrets else None


@_command("rollback", f"POST {_STACK}/revert", effect=Effect.DEPLOYS, choices=_ROLLBACK_FLAGS)
async def _roll_back(call: Call) -> None:
    call.operation.is_atomic = False
    await call.follow_deploy(await call.send(_make_rollback_body(call)))


@_command(
    "redeploy",
    f"POST {_STACK}/deploys/{{number}}/redeploy",
    effect=Effect.DEPLOYS,
    choices=("first", "previous", "first keep-secrets"),
)
async def _redeploy(call: Call) -> None:
    """`stack rollback --to` the first or the previous successful deploy."""
    operations = call.user.record.operations
    removed_s = max((each.began_s for each in operations if each.name == "rm" and each.status == "done"), default=0)
    good = [each for each in operations if (each.name, each.status) == ("deploy", "succeeded")]
    good = call.require([each for each in good if each.began_s > removed_s], "successful deploy")
    target = good[0] if "first" in call.arguments else good[-2:][0]
    call.operation.version, call.operation.target = target.version, target
    await call.follow_deploy(await call.send(_make_rollback_body(call), number=target.number))


@_command("undo-change", f"POST {_STACK}/undo", effect=Effect.DEPLOYS, choices=_ROLLBACK_FLAGS)
async def _undo_change(call: Call) -> None:
    """`hivemind rollback`, with `--to` if the argument is a number. The response says to which deploy it returns."""
    number = next((int(each) for each in call.arguments if each.isdigit()), None)
    body = _make_rollback_body(call) if number is None else {"deploy": number}
    response, operation = await call.send(body), call.operation
    deploys = (each for each in reversed(call.user.record.list_operations(Effect.DEPLOYS)) if each is not operation)
    target = next((each for each in deploys if each.number == response["restores"]), None)
    operation.data_at_s = None if target is None else target.ended_s
    await call.follow_deploy(response)


@_command("set", f"PATCH {_STACK}/settings", effect=Effect.DEPLOYS, choices=CHOICES)
async def _change_setting(call: Call) -> None:
    user, operation = call.user, call.operation
    change = operation.change = make_change(user.record, user.project.web, *call.arguments)
    response = await call.send(make_request(change, has_port=user.project.has_port))
    change.answered_s = trio.current_time()
    if response["deploy"] is None:
        # A build setting, or one of a stack without services, waits for its next deploy.
        operation.effect = Effect.NONE
    else:
        await call.follow_deploy(response)


@_command("cancel", f"POST {_STACK}/deploys/{{number}}/cancel")
async def _cancel(call: Call) -> None:
    stack = await call.user.get(f"/stacks/{STACK}") or {}
    await call.send(number=call.require(stack.get("last_deploy"), "deploy")["number"])


@_command("rollback-data", f"POST {_STACK}/rollback-data", effect=Effect.RESTORES)
async def _roll_back_data(call: Call) -> None:
    await call.follow_restore(await call.send())


@_command("rm", f"DELETE {_STACK}", effect=Effect.STOPS, choices=("", "volumes"))
async def _remove(call: Call) -> None:
    if "volumes" in call.arguments:
        call.operation.effect |= Effect.REPLACES_DATA
    await call.send(query=dict.fromkeys(("volumes", "secrets"), "volumes" in call.arguments))


@_command("clone", f"POST {_STACK}/clone")
async def _clone(call: Call) -> None:
    await call.follow_restore(await call.send({"target": CLONE}))


_add_request("stop", f"POST {_STACK}/stop", effect=Effect.STOPS)
_add_request("start", f"POST {_STACK}/start", effect=Effect.STARTS)
_add_request("restart", f"POST {_STACK}/restart", effect=Effect.STARTS | Effect.RESTARTS)


@_command("pause", "POST /apps/{app_name}/stop", "POST /jobs/{name}/suspend", choices=tuple(EXTENSIONS))
async def _pause(call: Call) -> None:
    service = call.require(await get_extension(call.user, call.arguments[0]), "such service")
    call.operation.subject_created_at = service["created_at"]
    await _send_to_extension(call)


@_command("resume", "POST /apps/{app_name}/start", "POST /jobs/{name}/resume", choices=tuple(EXTENSIONS))
async def _send_to_extension(call: Call) -> None:
    """Send the command's first route for a worker, or its second for a cron job."""
    (name,), routes = call.arguments, COMMANDS[call.operation.name].routes
    await call.send_to(routes[bool(EXTENSIONS[name])], query={"namespace": STACK}, app_name=name, name=name)


# Git


@_command(
    "git-variable",
    "POST /security/secrets/create",
    _CONNECT,
    effect=Effect.DEPLOYS,
    choices=("variable", "secret", "secret", f"secret {COMMON_VALUES[0]}"),
)
async def _set_git_variable(call: Call) -> None:
    """`stack deploy` with `--variable`, or with `--secret-variable` and a new secret. A value may follow."""
    user, (kind, *text) = call.user, call.arguments
    config = call.require(await user.get(_PIPELINE, consistent="true"), "repository")["stack_config"]
    change, secret = make_change(user.record, "", f"stack-{kind}", *text), f"key-{len(user.record.operations)}"
    if change.is_secret:
        await call.send({"name": secret, "namespace": STACK, "value": change.text})
    for field in ("variables", "secret_variables"):
        config.setdefault(field, {}).pop(change.key.name, None)
    config["secret_variables" if change.is_secret else "variables"][change.key.name] = (
        secret if change.is_secret else change.text
    )
    call.operation.change, call.operation.reads_files = change, True
    response = await call.send_to(_CONNECT, {"repository_url": REPOSITORY, "stack_config": config})
    change.answered_s, change.is_stored = trio.current_time(), True
    await call.follow_run(response)


@_command("git-rollback", f"POST {_STACK}/rollback", effect=Effect.DEPLOYS)
async def _roll_back_commit(call: Call) -> None:
    """Build the previous commit again, with the current variables."""
    call.operation.reads_files = True
    await call.follow_run(await call.send())


_add_request("detach", f"DELETE {_STACK}/source")


def note_build(user: User, run_id: str, commit: str) -> None:
    """Let the operation that has started a run begin again as a deploy, because the run now submits it."""
    operations = user.record.operations
    unanswered = (each for each in operations if each.reads_files and each.status in ("sent", "unknown"))
    operation = next((each for each in operations if each.run_id == run_id), None) or next(unanswered)
    operation.effect, operation.began_s, operation.version = Effect.DEPLOYS, trio.current_time(), user.commits[commit]
    operations.remove(operation)
    operations.append(operation)
    user.record.note(f"{operation} has built version {operation.version}")


# Tenants

_NAMESPACES = "/tenants/{tenant_id}/namespaces"


@_command("hand-over", "POST /tenants", f"POST {_NAMESPACES}", f"POST {_NAMESPACES}/{{namespace}}/grants")
async def _hand_over(call: Call) -> None:
    """Give the stack's namespace to a new tenant, and grant it all earlier data. The stack must notice nothing."""
    tenant = f"team-{call.user.record.operations.index(call.operation)}"
    await call.send({"name": tenant})
    await call.send({"namespace": STACK, "move": True}, tenant_id=tenant)
    for each in call.require(await call.user.get(f"/tenants/{tenant}", consistent="true"), "tenant")["earlier_owners"]:
        body = {"ownership": each["ownership"]}
        await call.send_to(COMMANDS["hand-over"].routes[-1], body, tenant_id=tenant, namespace=STACK)


# Secrets

_SECRET = "/security/secrets/{secret_name}"


@_command("secret-update", f"PUT {_SECRET}", effect=Effect.CHANGES_SECRET)
async def _update_secret(call: Call) -> None:
    await call.send({"value": f"manual-{len(call.user.record.operations)}"}, secret_name="password")


@_command(
    "database-password", f"PUT {_SECRET}", effect=Effect.CHANGES_SECRET | Effect.RESTARTS, choices=tuple(DATABASES)
)
async def _change_password(call: Call) -> None:
    await call.send({"value": f"new-{len(call.user.record.operations)}"}, secret_name=f"{call.arguments[0]}.password")


_add_request("secret-rm", f"DELETE {_SECRET}", secret_name="password")
_add_request(
    "secret-create",
    "POST /security/secrets/create",
    {"name": "password", "namespace": STACK, "value": "manual-0"},
    Effect.CHANGES_SECRET,
)


# Backups


@_command("backup", "POST /backups/run")
async def _back_up(call: Call) -> None:
    await _back_up_stack(call, STACK)
    if call.operation.status == "succeeded":
        check_backup(call.user.record, call.operation)


async def _back_up_stack(call: Call, stack: str) -> None:
    number = (await call.send({"stacks": [stack]}))["numbers"][stack]

    def has_ended(data: Any) -> bool:
        last = data and data["last"]
        if last and last["number"] >= number:
            call.operation.status, call.operation.message = last["status"], last["message"]
            return True
        return data is None or data["status"] not in ("waiting", "queued", "running")

    await call.user.watch(f"/backups/stacks/{stack}", has_ended)


@_command("restore", f"POST {_STACK}/restores", effect=Effect.RESTORES, choices=("", "", "first"))
async def _restore(call: Call) -> None:
    """Restore the default recovery point, or the `first` or `last` one."""
    body = {}
    if call.arguments:
        points = call.require(await call.user.list("/backups/points", stack=STACK), "recovery point")
        points = sorted(points, key=lambda each: each["created_at"])
        body = {"point": points[0 if call.arguments == ("first",) else -1]["id"]}
    await call.follow_restore(await call.send(body))


@_command("undo", f"POST {_STACK}/restores/undo", effect=Effect.RESTORES)
async def _undo(call: Call) -> None:
    response = await call.send()
    if response["action"] == "restore":
        await call.follow_restore(response)
    else:
        call.operation.effect = Effect.NONE


@_command("recover", f"POST {_STACK}/recover", f"POST {_STACK}/recover")
async def _recover(call: Call) -> None:
    """Read the plan, and confirm it if each node that it asks about is really powered off."""
    user, operation = call.user, call.operation
    plan = await call.send({"dry_run": True})
    sources = call.require([each for each in plan["data"] if each["source"]], "lost data with a source")
    off = (each.node for each in user.record.operations if each.name == "power-off" and each.is_open)
    call.require(set(plan["unfenced_nodes"]) <= {user.cluster.node(each).name for each in off}, "proof of a power-off")
    operation.effect = Effect.REPLACES_DATA | Effect.RESTARTS | Effect.STARTS
    started = (await call.send({"plan": plan["plan"], "confirm": True}))["restore"]
    operation.number, operation.data_at_s = started["number"], user.read_time(sources[0]["data_at"])
    await call.follow(f"/stacks/{STACK}/restores/{started['number']}")


@_command("verify", "POST /backups/verify")
async def _verify(call: Call) -> None:
    await call.send({"stacks": [STACK]})

    def has_ended(data: Any) -> bool:
        call.operation.status = data["restore_test"]["status"] if data else "removed"
        return call.operation.status not in ("queued", "running")

    await call.user.watch(f"/backups/stacks/{STACK}", has_ended)


@_command("backup-rm", f"DELETE /backups{_STACK}/points/{{point_id}}")
async def _remove_point(call: Call) -> None:
    points = call.require(await call.user.list("/backups/points", stack=STACK), "recovery point")
    await call.send(point_id=points[0]["id"])


@_command("backup-pin", f"POST /backups{_STACK}/points/{{point_id}}/pin")
@_command("backup-unpin", f"POST /backups{_STACK}/points/{{point_id}}/unpin")
async def _change_pin(call: Call) -> None:
    points = call.require(await call.user.list("/backups/points", stack=STACK), "recovery point")
    await call.send(point_id=points[-1]["id"])


@_command("backup-init", "PUT /backups/policy")
async def _set_up_backups(call: Call) -> None:
    target = {"type": "directory", "path": str(call.user.cluster.data_dir.parent / "target")}
    await call.send({"target": target, "passphrase": PASSPHRASE, "schedule": "off", "verify_schedule": "off"})


_add_request("backup-disable", "DELETE /backups/policy")
_add_request(
    "backup-keep-one",
    "PATCH /backups/policy",
    {"keep": {"last": 1, "daily": 0, "weekly": 0, "monthly": 0}, "keep_hours": 0},
)
_add_request("backup-passphrase", "POST /backups/passphrase", {"passphrase": PASSPHRASE})
_add_request("backup-set", f"PUT /backups{_STACK}", {"max_freeze": "5s"})


# Volumes

_VOLUME = "/volumes/{volume_name}"
_REPLACES = Effect.REPLACES_DATA


@_command("move", f"POST {_VOLUME}/move", effect=Effect.MOVES, choices=("spare", "web"))
async def _move(call: Call) -> None:
    await call.send({"node": await call.find_node()})


@_command("copies", f"PATCH {_VOLUME}", effect=Effect.MOVES, choices=("1", "2", "3"))
async def _set_copies(call: Call) -> None:
    await call.send({"copies": int(call.arguments[0])})


@_command("volume-rm", f"DELETE {_VOLUME}", effect=_REPLACES, choices=("", "", "force"))
async def _remove_volume(call: Call) -> None:
    """Without `force`, the cluster must refuse while the stack needs the volume."""
    user = call.user
    if "force" in call.arguments:
        call.operation.effect |= Effect.STOPS
    elif user.record.list_running("db") or user.record.list_operations(Effect.RESTORES, trio.current_time()):
        call.operation.effect = Effect.NONE
    await call.send(query={"force": "force" in call.arguments})


@_command("volume-rollback", f"POST {_VOLUME}/rollback", effect=_REPLACES)
async def _roll_back_volume(call: Call) -> None:
    await call.send({"snapshot": "saved"})


@_command("volume-upload", f"PUT {_VOLUME}/restore", effect=_REPLACES)
async def _restore_volume(call: Call) -> None:
    """Download the volume, and restore it from that file."""
    await call.send(call.require(await call.user.get(f"/volumes/{call.user.project.volume}/backup"), "archive"))


@_command("schedule", "POST /backup-schedules")
async def _create_schedule(call: Call) -> None:
    target = {"type": "directory", "path": str(call.user.cluster.data_dir.parent / "archives")}
    body = {"name": SCHEDULE, "volume": call.user.project.volume, "schedule": "0 0 29 2 *", "target": target}
    await call.send(body | {"run_now": True})


def _add_kept_command(name: str, route: str, effect: Effect = Effect.NONE) -> None:
    @_command(name, route, effect=effect)
    async def run(call: Call) -> None:
        kept = call.require(await call.user.list("/kept-copies"), "retained data")
        await call.send(None if route.startswith("DELETE") else {}, copy_id=kept[0]["id"])


_add_request("move-cancel", f"DELETE {_VOLUME}/move")
_add_request("promote", f"POST {_VOLUME}/promote", {}, _REPLACES)
_add_request("snapshot", f"POST {_VOLUME}/snapshots", {"name": "saved"})
_add_request("volume-clone", f"POST {_VOLUME}/clone", {"name": "duplicate"})
_add_request("volume-create", "POST /volumes/create", {"name": "data2", "namespace": STACK})
_add_request("volume-bind", f"POST {_STACK}/sources", {"source": "./files", "volume": "files", "create": True})
_add_request("volume-separate", f"POST {_VOLUME}/separations", {"source": "./files"})
_add_request("volume-reset", f"POST {_VOLUME}/reset", effect=_REPLACES)
_add_request("volume-undo", f"POST {_VOLUME}/undo", {}, _REPLACES | Effect.RESTARTS)
_add_request("volume-restore", f"POST {_VOLUME}/restore", {"schedule": SCHEDULE}, _REPLACES)
_add_request("schedule-run", "POST /backup-schedules/{name}/run", name=SCHEDULE)
_add_request("schedule-verify", "POST /backup-schedules/{name}/verify", name=SCHEDULE)
_add_request("schedule-rm", "DELETE /backup-schedules/{name}", name=SCHEDULE)
_add_kept_command("kept-restore", "POST /kept-copies/{copy_id}/restore", _REPLACES | Effect.RESTARTS)
_add_kept_command("kept-recover", "POST /kept-copies/{copy_id}/recover", _REPLACES)
_add_kept_command("kept-rm", "DELETE /kept-copies/{copy_id}")


# Nodes

_NODE = "/nodes/{node_id}"


@_command("drain", f"POST {_NODE}/maintenance", effect=Effect.CORDONS | Effect.MOVES, choices=ROLES)
async def _drain(call: Call) -> None:
    name = await call.find_node()
    await call.send({"enable": True, "drain": True}, node_id=name)

    def has_ended(node: Any) -> bool:
        remaining = node["drain"]["remaining"] if node and node["drain"] else []
        call.operation.message = "; ".join(f"{each['id']}: {each['message']}" for each in remaining)
        return all(each["blocked"] or each["pinned"] for each in remaining)

    await call.user.watch(f"/nodes/{name}", has_ended)


@_command("cordon", f"POST {_NODE}/maintenance", effect=Effect.CORDONS, choices=ROLES)
async def _cordon(call: Call) -> None:
    await call.send({"enable": True}, node_id=await call.find_node())


@_command("activate", f"POST {_NODE}/maintenance", choices=("1", "2", "3", "data"))
async def _activate(call: Call) -> None:
    await call.send({"enable": False}, node_id=await call.find_node())


@_command("label", f"PATCH {_NODE}/labels", choices=ROLES)
async def _label(call: Call) -> None:
    await call.send({"labels": {"rack": str(len(call.user.record.operations))}}, node_id=await call.find_node())


@_command("leave", f"POST {_NODE}/leave", effect=Effect.CORDONS | Effect.MOVES, choices=ROLES)
async def _leave(call: Call) -> None:
    name, user = await call.find_node(is_departure=True), call.user
    response = await call.send(node_id=name)
    user.departed.add(call.operation.node or 0)
    if response.get("warnings"):
        # They name the volumes that stay on the machine.
        call.operation.effect |= Effect.STOPS | Effect.REPLACES_DATA
    undo_data: list[str] = []

    def has_ended(node: Any) -> bool:
        drain = node and node["drain"]
        # A replica that its volume pins to the node stays until the node leaves.
        waits = drain["copies"] if drain and all(each["pinned"] for each in drain["remaining"]) else []
        undo_data[:] = re.findall(r"`hivemind volume kept delete (\w+)", " ".join(waits))
        return node is None or node["status"] == "left" or not node["maintenance"]

    await user.watch(f"/nodes/{name}", lambda node: has_ended(node) or bool(undo_data))
    while undo_data:
        # The node would stay for days. The user follows the advice, and gives up the undo of the last restore.
        await user.request("DELETE", f"/kept-copies/{undo_data[0]}", None, None)
        await trio.sleep(1)
        await user.watch(f"/nodes/{name}", lambda node: has_ended(node) or bool(undo_data))


@_command("node-rm", f"DELETE {_NODE}", choices=ROLES)
async def _remove_node(call: Call) -> None:
    """Without force, so that it must not cost anything."""
    await call.send(node_id=await call.find_node(is_departure=True))
    call.user.departed.add(call.operation.node or 0)


@_command("reboot", "POST /cluster/reboot", effect=Effect.MOVES, choices=ROLES)
async def _reboot(call: Call) -> None:
    await call.send({"nodes": [await call.find_node()], "timeout": "100s"})

    def has_ended(data: Any) -> bool:
        call.operation.status, call.operation.message = data["reboot"]["status"], data["reboot"]["message"]
        return call.operation.status != "running"

    await call.user.watch("/cluster/reboot", has_ended)


_add_request("reboot-cancel", "POST /cluster/reboot/cancel")


# Neighbours. The first argument is the stack.

_PHOTOS, _GALLERY = NEIGHBOURS
_RESTORES_OF_NEIGHBOURS = ("neighbour-restore", "neighbour-undo", "neighbour-rollback-data")


def _get_neighbours(call: Call) -> Neighbours:
    neighbours: Neighbours = call.require(call.user.neighbours, "neighbour")
    return neighbours


async def _find_folder_volume(call: Call, stack: str) -> Any:
    """Return the volume that the stack has last mounted for the folder."""
    writer = call.require(_get_neighbours(call).ledger.find_last_writer(stack), f"container of {stack}")
    name = call.require(writer.volume, "folder")
    return call.require(await call.user.get(f"/volumes/{name}", namespace=stack, consistent="true"), "volume")


def _list_successes(call: Call, *names: str) -> list[Operation]:
    """Return the earlier commands with these names that have succeeded for the same stack."""
    own = (each for each in call.user.record.operations if each.step[1:2] == call.arguments[:1])
    return [each for each in own if each.name in names and each.status in ("succeeded", "done")]


async def _send_expecting_acceptance(call: Call, invariant: str, body: Any = None) -> Any:
    """Send a request about a neighbour that only another operation, or a missing node, may prevent."""
    record, operation = call.user.record, call.operation
    try:
        return await call.send(body, stack_name=call.arguments[0])
    except NotAccepted as error:
        others = [each for each in record.operations if each is not operation and each.ended_s >= operation.began_s]
        if not (others or record.list_operations(Effect.CORDONS | Effect.LOSES_NODE)):
            record.fail(invariant, f"{operation} is refused: {error}")
        raise


@_command("neighbour-deploy", f"POST {_STACK}/mounts", f"PUT {_VOLUME}/sync", f"PUT {_STACK}", choices=NEIGHBOURS)
async def _deploy_neighbour(call: Call) -> None:
    """The command line sends the requests. Only a stack that has yet to get the folder needs a decision about it."""
    user, operation, (stack,) = call.user, call.operation, call.arguments
    decisions = [each for each in user.record.operations if each.name in ("neighbour-share", "neighbour-separate")]
    is_decided = _list_successes(call, operation.name) or any(each.status == "done" for each in decisions)
    done = await _get_neighbours(call).deploy(user, stack)
    if done.returncode:
        operation.status = "refused"
        has_bound = any(each.name == "neighbour-bind" for each in user.record.operations)
        if is_decided and not has_bound and "hivemind volume separate" in done.stderr:
            user.record.fail("advice-works", f"{operation} asks for a decision again: {done.stderr}")
        raise NotAccepted(" ".join(done.stderr.split()))
    deploy = call.require((await user.get(f"/stacks/{stack}", consistent="true") or {}).get("last_deploy"), "deploy")
    await call.follow(f"/stacks/{stack}/deploys/{deploy['number']}")


@_command("neighbour-rollback", f"POST {_STACK}/revert", choices=NEIGHBOURS)
@_command("neighbour-rollback-data", f"POST {_STACK}/rollback-data", choices=(_PHOTOS,))
async def _roll_back_neighbour(call: Call) -> None:
    (stack,), changes = call.arguments, _list_successes(call, "neighbour-deploy", *_RESTORES_OF_NEIGHBOURS)
    call.require([each.name for each in changes[-2:]] == ["neighbour-deploy"] * 2, "deploy to roll back")
    response = await _send_expecting_acceptance(call, "can-be-restored")
    if call.operation.name in _RESTORES_OF_NEIGHBOURS:
        await _follow_neighbour_restore(call, response)
    else:
        await call.follow(f"/stacks/{stack}/deploys/{call.require(response['deploy'], 'change')}")


@_command("neighbour-share", f"POST {_VOLUME}/share", choices=(_PHOTOS, *NEIGHBOURS))
async def _share_folder(call: Call) -> None:
    volume = await _find_folder_volume(call, call.arguments[0])
    await call.send({"accept_losses": True}, {"namespace": call.arguments[0]}, volume_name=volume["name"])


@_command("neighbour-separate", f"POST {_VOLUME}/separations", choices=(_GALLERY,))
async def _separate_folder(call: Call) -> None:
    volume = await _find_folder_volume(call, _PHOTOS)
    await call.send({"source": FOLDER, "stack": _GALLERY}, {"namespace": _PHOTOS}, volume_name=volume["name"])


@_command(
    "neighbour-bind", f"POST {_STACK}/sources", choices=(f"{_PHOTOS} fresh", f"{_GALLERY} fresh", f"{_PHOTOS} shared")
)
async def _bind_folder(call: Call) -> None:
    """Give the folder the volume in the second argument. Its first volume is `shared`."""
    stack, volume = call.arguments
    await call.send({"source": FOLDER, "volume": volume, "create": True}, stack_name=stack)


@_command("neighbour-backup", "POST /backups/run", choices=NEIGHBOURS)
async def _back_up_neighbour(call: Call) -> None:
    await _back_up_stack(call, call.arguments[0])


@_command(
    "neighbour-restore",
    f"POST {_STACK}/restores",
    choices=(*NEIGHBOURS, f"{_PHOTOS} first", f"{_PHOTOS} in-place", f"{_PHOTOS} first in-place"),
)
async def _restore_neighbour(call: Call) -> None:
    """Restore the newest or the `first` recovery point. `in-place` also restores the folder, once that is shared."""
    stack = call.arguments[0]
    points = call.require(await call.user.list("/backups/points", stack=stack), "recovery point")
    body = {"point": sorted(points, key=lambda each: each["created_at"])[0 if "first" in call.arguments else -1]["id"]}
    if "in-place" in call.arguments:
        call.require(not _list_successes(call, "neighbour-bind"), "recovery point that must have this folder")
        body["host_paths"] = [call.require((await _find_folder_volume(call, stack))["path"], "shared folder")]
    await _follow_neighbour_restore(call, await _send_expecting_acceptance(call, "can-be-restored", body))


@_command("neighbour-undo", f"POST {_STACK}/restores/undo", choices=NEIGHBOURS)
async def _undo_neighbour_restore(call: Call) -> None:
    call.require(_list_successes(call, *_RESTORES_OF_NEIGHBOURS), "restore")
    response = await _send_expecting_acceptance(call, "can-be-restored")
    if response["action"] == "restore":
        await _follow_neighbour_restore(call, response)


async def _follow_neighbour_restore(call: Call, response: Any) -> None:
    """Only a restore that lists the folder's volume, or a host path, may replace the files."""
    operation = call.operation
    operation.replaces_host_path = bool(response["host_paths"])
    if operation.replaces_host_path or (call.user.record.history.source == "folder" and response["volumes"]):
        operation.effect = Effect.REPLACES_FILES
    await call.follow_restore(response)
    if operation.effect and operation.status == "succeeded":
        _get_neighbours(call).ledger.check_restored(operation)


@_command("neighbour-stop", f"POST {_STACK}/stop", choices=NEIGHBOURS)
@_command("neighbour-start", f"POST {_STACK}/start", choices=NEIGHBOURS)
@_command("neighbour-restart", f"POST {_STACK}/restart", choices=NEIGHBOURS)
async def _control_neighbour(call: Call) -> None:
    await call.send(stack_name=call.arguments[0])


@_command(
    "neighbour-move",
    f"POST {_STACK}/stop",
    "POST /host-paths/move",
    f"POST {_STACK}/start",
    choices=("no-files", "no-files", "spare"),
)
async def _move_host_path(call: Call) -> None:
    """As the manual says: stop both stacks, copy the files to the node in the argument, move the path, and start."""
    user, neighbours = call.user, _get_neighbours(call)
    stop, move, start = COMMANDS[call.operation.name].routes
    node = await user.find_node(call.arguments[0])
    stacks = [each for each in NEIGHBOURS if neighbours.ledger.find_last_writer(each)]
    try:
        for stack in stacks:
            await call.send_to(stop, stack_name=stack)
        with trio.move_on_after(_STOP_S):
            while any([await user.list("/containers", namespace=each) for each in stacks]):  # noqa: ASYNC110
                await trio.sleep(1)
        call.require(not any(map(neighbours.ledger.find_writer, stacks)), "moment without a writer")
        neighbours.copy_files(node)
        response = await call.send_to(move, {"path": neighbours.host_path, "node": user.cluster.node(node).name})
        call.operation.message = " ".join([response["message"], *response.get("warnings", ())])
    finally:
        for stack in stacks:
            await user.request("POST", start.split()[1].format(stack_name=stack))


async def run_command(user: User, operation: Operation) -> None:
    user.record.note(f"{operation} is sent")
    try:
        await COMMANDS[operation.name].run(Call(user, operation))
    except NotAccepted as error:
        operation.message = str(error)
    if operation.status == "sent":
        operation.status = "done"
    operation.ended_s = trio.current_time()
    user.record.note(f"{operation} has ended: {operation.status} {operation.message}")
