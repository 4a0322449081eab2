"""Fallbacks for deploying to older nodes, which reject newer query parameters and request fields."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from hivemind.client.errors import ApiError
from hivemind.deploying.events import DeployWarning, Report

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

T = TypeVar("T")
_WRITABLE_MOUNTS_UNSUPPORTED = re.compile(r"\.access: unknown field|unknown field\W+(access|x-writable)\b")
_STAGES_UNSUPPORTED = re.compile(r"\bstage: unknown field|unknown field\W+stage\b")
_DECRYPTED_UNSUPPORTED = re.compile(r"\bdecrypted: unknown field|unknown field\W+decrypted\b")
_INITIAL_SYNC_UNSUPPORTED = re.compile(r"unknown parameter '(initial|node)'|needs feature level 9\b")
_STACK_DEPLOYS_UNSUPPORTED = re.compile(
    r"\b(atomic|timeout|restart): unknown field|unknown field\W+(atomic|timeout|restart)\b|needs feature level 6\b"
)


def is_stack_deploy_unsupported(error: ApiError) -> bool:
    """Return whether a request was rejected, without any effect, because the cluster is below feature level 6."""
    return error.status in (400, 409) and _STACK_DEPLOYS_UNSUPPORTED.search(str(error)) is not None


def is_initial_sync_unsupported(error: ApiError) -> bool:
    """Return whether the initial sync of a volume was rejected, without any effect, because a node is too old."""
    return error.status in (400, 409) and _INITIAL_SYNC_UNSUPPORTED.search(str(error)) is not None


def drop_decrypted_field_if_rejected(body: Mapping[str, Any], error: ApiError, report: Report) -> dict[str, Any] | None:
    """If `error` says that the node does not know the field `decrypted`, warn and return `body` without it.

    Otherwise return None.
    """
    if "decrypted" not in body or not _DECRYPTED_UNSUPPORTED.search(str(error)):
        return None
    report(DeployWarning("decrypted values are stored as plain text until the nodes are upgraded"))
    return _without_field(body, "decrypted")


def send_with_optional_param(send: Callable[..., T], name: str) -> T:
    """Call `send` with the query parameter `name` set to true, and retry without it if the node rejects it."""
    try:
        return send(**{name: "true"})
    except ApiError as error:
        if f"unknown parameter {name!r}" not in error.message:
            raise
    return send()


async def put_stack_with_fallbacks(client: AsyncRequests, path: str, body: Mapping[str, Any], report: Report) -> Any:
    """Send a stack deploy. If an older node rejects newer fields, which changes nothing, retry without them.

    Raises:
        ClientError: the request failed for another reason.
    """
    try:
        return await client.put(path, body)
    except ApiError as error:
        if "stage" in body and _STAGES_UNSUPPORTED.search(str(error)):
            return await put_stack_with_fallbacks(client, path, _without_field(body, "stage"), report)
        if (plain := drop_decrypted_field_if_rejected(body, error, report)) is not None:
            return await put_stack_with_fallbacks(client, path, plain, report)
        if not _WRITABLE_MOUNTS_UNSUPPORTED.search(str(error)):
            raise
    services, source = body["compose"]["services"], body["source"]
    older = {name: _drop_writable_flag_from_configs(service) for name, service in services.items()}
    if source is not None:
        source = {**source, "files": {name: _without_field(file, "access") for name, file in source["files"].items()}}
    answer = await client.put(path, {**body, "compose": {**body["compose"], "services": older}, "source": source})
    for name in services:
        if older[name] != services[name]:
            report(DeployWarning(f"services.{name}: its mounted files are read-only until the nodes are upgraded"))
    return answer


def _drop_writable_flag_from_configs(service: Mapping[str, Any]) -> Mapping[str, Any]:
    if "configs" not in service:
        return service
    return {**service, "configs": [_without_field(mount, "x-writable") for mount in service["configs"]]}


def _without_field(fields: Mapping[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if key != name}
