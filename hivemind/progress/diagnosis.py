"""Explain why an app's containers are not serving: the reason, their last log lines, and what to do next."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import click

from consensus.model.failure_advice import ADVICE, suggest_next_step, suggest_remedy
from hivemind.client.address import path_part
lazy from consensus.model.legacy_messages import parse_task_findings
lazy from hivemind.client import ApiError, ClientError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying.connection import Connection

SERVING_HEALTH = ("healthy", "none", "degraded")
"""The health statuses with which a container receives requests."""
_STOPPING_STATUSES = ("stopping", "stopped", "completed")
_FAULTS = ("crash_loop", "closed_port", "slow_start", "wrong_port")
"""The kinds of finding that need an explanation even while the container receives requests."""
_LOG_LINES = 5
_MAX_EXPLAINED_CONTAINERS = 3
"""The maximum number of containers to explain. The others usually have the same problem."""
_DOCTOR = "run `hivemind doctor` on that node"
_ALERT_STEPS = {
    "address-stuck": "`hivemind address info {argument}` shows each node",
    "certificate-problem": "`hivemind certificate info {argument}` shows the last attempt",
    "disk-full": "`hivemind help disk-space` says how to free space",
    "domains-closed": _DOCTOR,
    "image-check-failed": "check the registry, and update its credentials with `hivemind registry login HOST`",
    "machine-failed": "`hivemind cloud ls` shows the machines",
    "no-isolation": _DOCTOR,
    "node-pool": "`hivemind pool info {argument}` shows its limits and machines",
    "pipeline-failed": "`hivemind pipeline logs {argument}` shows the log",
    "poll-failed": "check the URL, branch and credentials that `hivemind pipeline info {argument}` shows",
    "port-closed": "free the port on that node, or publish another one",
    "reboot-failed": "`hivemind node reboot --status` shows the details",
}
"""The suggested next step for each alert kind whose stored message may not include one."""


def _format_app_argument(app: str, namespace: str | None) -> str:
    """Format an app's name, with its namespace if needed, for use in a suggested command."""
    return app if namespace in (None, "default") or "/" in app else f"{app} -n {namespace}"


def is_container_failing(container: Mapping[str, Any]) -> bool:
    """Return whether a container has a problem, with a message that explains it."""
    word = _get_health_status(container)
    if not container.get("message"):
        return False
    return has_finding(container, *_FAULTS) or not (container["status"] == "running" and word in SERVING_HEALTH)


def _is_starting_normally(container: Mapping[str, Any]) -> bool:
    """Return whether a container is on its first start and within its time, so that there is nothing to repair yet."""
    if container.get("restart_count"):
        return False
    if container["status"] == "running":
        return _get_health_status(container) == "starting"
    return container["status"] in ("assigned", "preparing", "starting")


def _get_health_status(container: Mapping[str, Any]) -> str:
    health = container.get("health")
    return str(health["status"] if isinstance(health, Mapping) else health)


def has_finding(container: Mapping[str, Any], *kinds: str) -> bool:
    """Return whether a container from the API has a finding of one of these kinds. Also handles older nodes."""
    if "findings" in container:
        return any(finding["kind"] in kinds for finding in container["findings"])
    return any(finding.kind in kinds for finding in parse_task_findings(container.get("message", "")))


def list_failing_app_notes(containers: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Yield one line, with a suggested next step, for each app that has a failing container."""
    seen = set()
    for container in containers:
        app, reason = container.get("app"), container.get("message")
        key = app, container.get("namespace")
        if app and key not in seen and container["status"] != "completed" and is_container_failing(container):
            seen.add(key)
            argument = _format_app_argument(app, container.get("namespace"))
            step = "" if _is_starting_normally(container) else suggest_next_step(argument, str(reason))
            yield f"{app}: {reason}; {step}" if step else f"{app}: {reason}"


def describe_alert_with_advice(alert: Mapping[str, Any]) -> str:
    """Return an alert's message, with a suggested next step unless it already includes one."""
    message, kind = str(alert["message"]), alert.get("kind")
    if ADVICE in message:
        return message
    subject = _format_app_argument((alert.get("subject") or "").rpartition("/")[2], alert.get("namespace"))
    if kind in ("app-failing", "rollout-failed"):
        return f"{message}; {suggest_next_step(subject, message)}"
    if kind in _ALERT_STEPS:
        return f"{message}; {_ALERT_STEPS[kind].format(argument=subject)}"
    return message


def print_app_diagnosis(connection: Connection, app: str) -> None:
    """Print to standard error why the app's containers are not serving after a wait. Print nothing if all are."""
    for text in connection.ask(lambda client: explain_non_serving_containers(client, app, is_overdue=True)):
        click.echo(text, err=True)


async def explain_non_serving_containers(client: AsyncRequests, app: str, *, is_overdue: bool = False) -> Sequence[str]:
    """Return an explanation for each container that is not serving, up to `_MAX_EXPLAINED_CONTAINERS` of them.

    A container that is still starting gets advice only if `is_overdue`, when the user's wait for it has ended.
    """
    details = await client.get(f"/apps/{path_part(app)}")
    containers, argument = details["containers"], _format_app_argument(app, details.get("namespace", client.namespace))
    texts = []
    staying = [each for each in containers if each["status"] not in _STOPPING_STATUSES]
    troubled = [each for each in staying if each.get("health") not in SERVING_HEALTH or is_container_failing(each)]
    for container in troubled[:_MAX_EXPLAINED_CONTAINERS]:
        try:
            reason = container["message"] or await _fetch_health_check_error(client, container["id"])
            output = await _fetch_last_log_lines(client, container["id"]) if container["node_id"] else ""
        except ClientError as error:
            # The container's node may be lost, in which case that is the reason.
            reason, output = container["message"] or str(error), ""
        if reason:
            where = f" on {container['node_id']}" if container["node_id"] else ""
            # Do not suggest `app info`, because that command prints these texts itself.
            remedy = (
                "" if _is_starting_normally(container) and not is_overdue else suggest_remedy(argument, reason, output)
            )
            step = f"Next: {remedy}" if remedy else ""
            texts.append(f"\n{container['id']}{where}: {reason}\n{output}{step}".rstrip("\n"))
    return texts


async def _fetch_health_check_error(client: AsyncRequests, container_id: str) -> str:
    """Return the error of the container's last health check, or "" if it passed."""
    report = await client.get(f"/health/container/{path_part(container_id)}")
    message = next((check["message"] for check in report["health_history"]), "")
    return f"the health check fails: {message}" if message else ""


async def _fetch_last_log_lines(client: AsyncRequests, container_id: str) -> str:
    try:
        logs = (await client.get(f"/containers/{path_part(container_id)}/logs", tail=_LOG_LINES))["logs"]
    except ApiError as error:
        if error.status != 404:
            raise
        return ""  # The container never started.
    return "".join(f"  {line}\n" for line in str(logs).splitlines()[-_LOG_LINES:])
