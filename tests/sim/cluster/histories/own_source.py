"""Redeploying a settled stack's own source changes only what its status has reported.

As the manual says, each deploy may run the migration again, and starts the services that were stopped. If a cron job
mounts a secret that a rollback has left at an earlier version, the deploy writes it again, which restarts its users.
"""

from dataclasses import dataclass
from typing import Any

import yaml

from tests.sim.cluster.histories.pauses import get_extension
from tests.sim.cluster.histories.project import DATABASES, EXTENSIONS, STACK, VERSION_KEY
from tests.sim.cluster.histories.record import Container
from tests.sim.cluster.histories.settled import Complaint
from tests.sim.cluster.histories.user import User

_OBSERVED = {"status", "running_replicas", "outdated_replicas", "containers", "domains", "warnings", "message"}
_OBSERVED |= {"updated_at", "revision", "generation", "deployment_id", "deployment_message", "failed_dependency"}
"""The fields of an app that are not part of its spec."""


@dataclass(frozen=True)
class Snapshot:
    """The status of the stack, the spec and generation of each service, and the servers that run."""

    stack: dict[str, Any]
    specs: dict[str, dict[str, Any]]
    generations: dict[str, int]
    servers: list[Container]
    has_cron_job: bool


async def find_own_version(user: User) -> int | None:
    """Return the version of the files that the cluster has stored; None if there is no stack, or it has none."""
    files = await user.get(f"/stacks/{STACK}/file", consistent="true")
    return files and yaml.safe_load(files["file"])[VERSION_KEY]


async def is_replacing(user: User) -> bool:
    apps = [await user.get(f"/apps/{name}", namespace=STACK) or {} for name in await _list_services(user)]
    is_retiring = any(each.get("retired") for app in apps for each in app.get("containers", ()))
    return is_retiring or any(app.get("deployment_id") or app.get("outdated_replicas") for app in apps)


async def take_snapshot(user: User) -> Snapshot:
    specs, generations = {}, {}
    for name in await _list_services(user):
        app = await user.get(f"/apps/{name}", namespace=STACK, consistent="true") or {}
        specs[name] = {field: value for field, value in app.items() if field not in _OBSERVED}
        generations[name] = app.get("generation", 0)
    running = [*user.record.list_running(), *user.record.list_added()]
    servers = [each for each in running if each.is_serving]
    stack = await user.get(f"/stacks/{STACK}", consistent="true") or {}
    return Snapshot(stack, specs, generations, servers, await get_extension(user, "cron") is not None)


def find_unreported_change(before: Snapshot, after: Snapshot, *, is_cluster: bool) -> Complaint | None:
    manual = {each["service"]: each["fields"] for each in before.stack.get("manual_changes", ())}
    unapplied = [each for each in before.stack.get("unapplied", ()) if each["kind"] != "commit"]
    pending = {name for each in unapplied for name in _list_affected(each, {*before.specs, *after.specs})}
    reported = f"the status had reported {[*manual.items(), *(each['message'] for each in unapplied)] or 'nothing'}"
    mounts = {
        name: it for name, spec in before.specs.items() for it in spec.get("secrets", ()) if it["name"] == "password"
    }
    if before.has_cron_job and any(each.get("version") for each in mounts.values()):
        manual |= {name: [*manual.get(name, ()), "secrets"] for name in mounts}
    for name in sorted({*before.specs, *after.specs} - pending):
        old, new = before.specs.get(name), after.specs.get(name)
        if old is None or new is None:
            if name not in manual:
                return "own-source", f"{name} was {'created' if old is None else 'deleted'}; {reported}"
            continue
        allowed = {each.partition(".")[0] for each in manual.get(name, ())} | ({"replicas"} - _list_set(old))
        for field in sorted({*old, *new} - allowed):
            if old.get(field) != new.get(field):
                return "own-source", f"{field} of {name} was {old.get(field)}, and is {new.get(field)}; {reported}"
    for server in before.servers:
        name = server.service
        # After a node has returned, the cluster spreads the replicas again, whether or not anything is deployed.
        is_shared = any(
            each is not server and (each.service, each.node) == (name, server.node) for each in before.servers
        )
        may_move = is_shared and is_cluster and before.generations.get(name) == after.generations.get(name)
        if not (server.is_running or may_move or name in {*manual, *pending}):
            return "own-source", f"{server} was stopped; {reported}"
    return None


def find_stale_report(after: Snapshot) -> Complaint | None:
    """A successful deploy of the files leaves no difference but the settings of services that are gone."""
    unapplied = [
        each
        for each in after.stack.get("unapplied", ())
        if each["kind"] not in ("domain", "commit", "service", "volume")
    ]
    if stale := [*after.stack.get("manual_changes", ()), *unapplied]:
        return "status-is-true", f"the files were deployed, but the status still reports {stale}"
    return None


async def _list_services(user: User) -> list[str]:
    return [each["name"] for each in await user.list("/apps", namespace=STACK, consistent="true")]


def _list_set(spec: dict[str, Any]) -> set[str]:
    return {field for field, value in spec.items() if value}


def _list_affected(unapplied: dict[str, Any], services: set[str]) -> set[str]:
    """Return the services that may change when something that has not arrived does."""
    if unapplied["kind"] in ("domain", "service"):
        return set()
    if unapplied["kind"] == "update":
        return {unapplied["service"]}
    if unapplied["service"] in DATABASES or not unapplied["name"]:
        # All services get a database's URL, and a setting without a name may be one.
        return services
    return {*EXTENSIONS, *([unapplied["service"]] if unapplied["service"] else ("web", "front"))}
