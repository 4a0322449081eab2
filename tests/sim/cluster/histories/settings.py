"""A setting that the cluster has confirmed stays until the user undoes it, and what is reported is what runs."""

from __future__ import annotations

from typing import Any

from tests.sim.cluster.histories.project import STACK
from tests.sim.cluster.histories.record import Container, Effect, Operation, Record
from tests.sim.cluster.histories.user import User

KINDS = ("variable", "domain", "stack-variable", "secret", "database", "no-database")
DATABASE, DATABASE_PASSWORD = "redis", "HIVEMIND_SECRET_PASSWORD_OF_REDIS"
_VARIABLES = {"variable": "MODE", "stack-variable": "FLAVOR", "secret": "TOKEN"}


def make_value(record: Record, operation: Operation) -> str:
    return f"value-{record.operations.index(operation)}.example"


def make_change(kind: str, service: str, value: str) -> dict[str, Any]:
    """Return the body of the request."""
    if kind.endswith("database"):
        return {"services": {DATABASE: {"database": {"engine": "redis"}} if kind == "database" else {"spec": None}}}
    if kind == "domain":
        # Without HTTPS, because a certificate rightly outlives its domain.
        route = {"domain": value, "tls": "off", "redirect": "https://example.com", "allow_from": ["10.0.0.0/8"]}
        return {"services": {service: {"routes": [route]}}}
    change = {"variables": {_VARIABLES[kind]: {"value": value, "secret": kind == "secret"}}}
    return change if kind == "stack-variable" else {"services": {service: change}}


async def find_lost_setting(user: User, servers: list[Container]) -> tuple[str, str] | None:
    """`servers` are those of a stack that serves with one version."""
    record = user.record
    changes = [each for each in record.operations if each.name == "set" and each.status != "refused"]
    if not changes or (reported := await user.get(f"/stacks/{STACK}/settings", consistent="true")) is None:
        return None
    variables = {(each["service"], each["name"]): each for each in reported["variables"] if each["source"] == "setting"}
    domains = {each["route"]["domain"]: each["service"] for each in reported["routes"] if each["source"] == "setting"}
    for change in (each for each in changes if each.status == "succeeded" and not _may_be_undone(record, each)):
        kind, value = change.step[1], make_value(record, change)
        if kind.endswith("database"):
            if bool(reported["databases"]) != (kind == "database"):
                return "settings-hold", f"{change} has succeeded, but the databases are {reported['databases']}"
            continue
        row = variables.get((None if kind == "stack-variable" else change.service, _VARIABLES.get(kind)))
        if not (
            value in domains if kind == "domain" else row and row["value"] == (None if kind == "secret" else value)
        ):
            return "settings-hold", f"{change} has succeeded, but the stack's settings lack {value}"
    for web in (each for each in servers if each.role == "web"):
        wanted = [variables.get(key, {}).get("value") for key in ((web.service, "MODE"), (None, "FLAVOR"))]
        found = [web.process.env.get(name) or None for name in ("MODE", "FLAVOR")]
        secrets = web.process.read_secrets()
        if (DATABASE_PASSWORD in secrets and "REDIS_URL" in web.process.env) != bool(reported["databases"]):
            return "settings-hold", f"the databases are {reported['databases']}, but {web} has {sorted(secrets)}"
        if reported["databases"] and secrets[DATABASE_PASSWORD] != record.database_passwords.get(STACK):
            return "settings-hold", f"{web} has a password that the added database does not accept"
        if found != wanted or ("TOKEN" in secrets) != ((web.service, "TOKEN") in variables):
            return (
                "settings-hold",
                f"the settings are {sorted(map(str, variables))} with {wanted}, but {web} has {found}",
            )
        app = await user.get(f"/apps/{web.service}", namespace=STACK, consistent="true") or {}
        guarded = {each["domain"] for each in app.get("routes", ()) if each.get("allow_from")}
        if guarded != {domain for domain, service in domains.items() if service == web.service}:
            return "settings-hold", f"the saved domains are {domains}, but {web.service} has {sorted(guarded)}"
    return None


def _may_be_undone(record: Record, change: Operation) -> bool:
    """Restores replace all settings. Rollbacks restore the variables, and keep the domains and databases."""
    later = [each for each in record.operations if each.ended_s >= change.began_s and each.status != "refused"]
    for each in (each for each in later if each is not change):
        is_local = each.name == "rollback-data" and not any("using a backup" in text for text in each.warnings)
        if (Effect.RESTORES in each.effect and not is_local) or each.step == ("rm", "volumes"):
            return True
        is_rollback = each.name in ("rollback", "redeploy", "rollback-data")
        if change.step[1].endswith("database"):
            if each.name == "set" and each.step[1].endswith("database") and each.step != change.step:
                return True
        elif change.step[1] != "domain" and (is_rollback or each.step == change.step):
            return True
    return False
