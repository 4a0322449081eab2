"""Once all operations have ended, their results and the stack's status are true, and a removal leaves nothing."""

import itertools
import math

import trio

from tests.sim.cluster.histories.files import NEIGHBOURS
from tests.sim.cluster.histories.pauses import find_broken_pause
from tests.sim.cluster.histories.project import DATABASES, EXTENSIONS, STACK, Project
from tests.sim.cluster.histories.record import Container, Effect, Operation, Record
from tests.sim.cluster.histories.settings import find_lost_setting, find_stale_extension
from tests.sim.cluster.histories.user import User
from tests.sim.cluster.histories.versions import has_only_repeated_old_migration, list_possible_versions, may_be_mixed

Complaint = tuple[str, str]
"""An invariant, and how it is broken."""


async def find_false_status(user: User) -> Complaint | None:
    record = user.record
    running = record.list_running()
    servers = [each for each in running if each.role != "migrate"]
    is_up = {"db", "web"} <= {each.role for each in servers if each.is_serving}
    described = ", ".join(f"{each} with {each.password}" for each in running) or "nothing"
    if not is_up and (promise := _find_last_reported_success(record)) is not None:
        return "result-is-true", f"{promise} is {promise.status}, but the site is down; running: {described}"
    if (failed := _find_partial_deploy(record)) is not None:
        return "deploy-is-atomic", f"{failed} has failed without a rollback: {failed.message}"
    stack = await user.get(f"/stacks/{STACK}", consistent="true")
    if stack is None:
        return ("status-is-true", f"there is no stack, but it runs {described}") if running else None
    if not is_up and (last := stack["last_deploy"]) and last["status"] == "succeeded":
        deploy = await user.get(f"/stacks/{STACK}/deploys/{last['number']}", consistent="true")
        if deploy is not None and not deploy["outage"]:
            return "result-is-true", f"deploy {last['number']} says only that it has succeeded; running: {described}"
    stored = await _map_stored_versions(user)
    if stack["status"] == "running" and not is_up and stored:
        return "status-is-true", f"the stack is running, but only with {described}"
    if stack["status"] == "scaled_down" and servers:
        return "status-is-true", f"the stack is stopped, but runs {described}"
    if (run := (stack.get("source") or {}).get("last_run")) and run["status"] in ("pending", "running"):
        return "operation-ends", f"run {run['number']} is {run['status']}: {run['message']}"
    # After a failed rollback, the stack should still have the newest commit.
    rollbacks = {
        each.run_id for each in record.operations if (each.name, each.status) == ("git-rollback", "rolled_back")
    }
    wanted = user.commits.get(run["commit_hash"]) if run and run["id"] not in rollbacks else None
    reported = {each["kind"] for each in stack.get("unapplied", ())}
    if wanted not in (None, *(stored.get(name) for name in ("web", "front"))) and not reported & {"commit", "update"}:
        return "status-is-true", f"the commit of version {wanted} is not deployed, and the status does not say so"
    if (complaint := await find_lost_setting(user, stack) or await find_broken_pause(user, stack)) is not None:
        return complaint
    if not is_up or may_be_mixed(record, trio.current_time()):
        return None
    if (complaint := await find_stale_extension(user, stack)) is not None:
        return complaint
    possible = list_possible_versions(record, trio.current_time())
    matching = {version for version in possible if _matches(record, record.projects[version], servers)}
    if not matching:
        return "one-version", f"the stack should have version {sorted(possible)}, but runs {described}"
    if not (matching := {version for version in matching if _map_versions(record.projects[version]) == stored}):
        return "one-version", f"the stack should have version {sorted(possible)}, but has the services {stored}"
    current = [each["number"] for each in await user.list(f"/stacks/{STACK}/deploys") if each["current"]]
    deploys = [each for each in record.list_operations(Effect.DEPLOYS) if each.number in current]
    if deploys and deploys[-1].version not in (None, *matching):
        return "status-is-true", f"{deploys[-1]} of version {deploys[-1].version} is current, but it runs {described}"
    return None


async def _map_stored_versions(user: User) -> dict[str, int]:
    """Return the version in the spec of each service. A one-shot's version is what the next start would run."""
    return {
        each["name"]: int(each["image"].rpartition(":")[2])
        for each in await user.list("/apps")
        if each["name"] not in {*DATABASES, *EXTENSIONS} and each["namespace"] not in NEIGHBOURS
    }


def _map_versions(project: Project) -> dict[str, int]:
    migration = {"migrate": project.version} if project.migration_s else {}
    return {project.db: project.db_version, project.web: project.version} | migration


def _find_last_reported_success(record: Record) -> Operation | None:
    """Return the last operation that has reported a serving stack, unless something may have stopped it since."""
    changes = [each for each in record.operations if each.effect & ~Effect.REPLACES_FILES and each.status != "refused"]
    is_whole = not any(each.node or each.effect & (Effect.RESTORES | Effect.REPLACES_DATA) for each in changes)
    if not changes:
        return None
    *earlier, last = changes
    is_start = (last.name, last.status) == ("start", "done") and all(each.ended_s <= last.began_s for each in earlier)
    # A stack that has only settings has nothing to start.
    if (
        is_start
        and is_whole
        and record.list_operations(Effect.DEPLOYS)
        and not may_be_mixed(record, trio.current_time())
    ):
        return last
    for operation in reversed(record.list_operations(Effect.DEPLOYS)):
        if operation.status == "succeeded" and operation.name not in ("rollback", "undo-change", "set"):
            later = record.list_operations(Effect.STOPS | Effect.RESTORES | Effect.DEPLOYS, operation.began_s)
            faults = record.list_operations(Effect.LOSES_NODE | Effect.RESTARTS, operation.began_s)
            return operation if later == [operation] and not faults else None
    return None


def _find_partial_deploy(record: Record) -> Operation | None:
    """Return an atomic deploy that has failed although nothing disturbed it, and a working version preceded it."""
    others = [each for each in record.operations if each.status != "refused" and Effect.DEPLOYS not in each.effect]
    disturbed_s = min((each.began_s for each in others if each.effect or each.node), default=math.inf)
    webs = [each for each in record.containers if (each.role, each.exit_code) == ("web", None)]
    for earlier, deploy in itertools.pairwise(record.list_operations(Effect.DEPLOYS)):
        has_served = any(web.started_s < deploy.began_s for web in webs)
        has_target = has_served and earlier.status in ("succeeded", "rolled_back")
        is_half_done = deploy.status == "failed" and not has_only_repeated_old_migration(record, deploy)
        if deploy.is_atomic and is_half_done and has_target and deploy.ended_s < disturbed_s:
            return deploy
    return None


def _matches(record: Record, project: Project, servers: list[Container]) -> bool:
    databases = [(each.service, each.version, each.volume) for each in servers if each.role == "db"]
    webs = {(each.service, each.version) for each in servers if each.role == "web"}
    passwords = {each.password for each in servers}
    is_manual = bool(record.list_operations(Effect.CHANGES_SECRET))
    kept = (each.began_s for each in record.operations if each.keeps_secrets and each.status != "refused")
    versions = {project.version}.union(*(list_possible_versions(record, at_s) for at_s in kept))
    expected = {record.projects[version].password for version in versions}
    return (
        databases == [(project.db, project.db_version, project.volume)]
        and webs == {(project.web, project.version)}
        and len(passwords) == 1
        and (passwords <= expected or (is_manual and passwords.pop().startswith("manual")))
    )


async def find_leftover(user: User) -> Complaint | None:
    left = []
    for number in range(1, len(user.cluster.nodes) + 1):
        if number not in user.departed:
            left += [f"{each} on node {number}" for each in user.list_engine_objects(number)]
    for path in ("/stacks", "/apps", "/containers", "/volumes", "/kept-copies", "/security/secrets"):
        left += [f"{path}/{each.get('name') or each['id']}" for each in await user.list(path, namespace=None)]
    # After a departure, the cluster rightly warns that it is smaller.
    alerts = [each for each in await user.list("/alerts") if each["namespace"] or not user.departed]
    left += [f"alert {each['id']}: {each['message']}" for each in alerts if each["status"] != "resolved"]
    return ("nothing-is-left", ", ".join(left)) if left else None
