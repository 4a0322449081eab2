"""Fallbacks for deploying to older nodes, which reject newer query parameters and request fields."""

from collections.abc import Callable, Mapping
from typing import Any

from hivemind.client.error_text import is_unknown_field, is_unknown_parameter, needs_feature_level
from hivemind.client.errors import ApiError
from hivemind.deploying.events import DeployWarning, Report
lazy from hivemind.client._async.requests import AsyncRequests


def is_stack_deploy_unsupported(error: ApiError) -> bool:
    """Return whether a request was rejected, without any effect, because the cluster is below feature level 6."""
    return needs_feature_level(error, 6) or (
        error.status == 400 and is_unknown_field(error, "atomic", "timeout", "restart")
    )


def is_initial_sync_unsupported(error: ApiError) -> bool:
    """Return whether the initial sync of a volume was rejected, without any effect, because a node is too old."""
    return needs_feature_level(error, 9) or is_unknown_parameter(error, "initial", "node")


def drop_decrypted_field_if_rejected(body: Mapping[str, Any], error: ApiError, report: Report) -> dict[str, Any] | None:
    """If `error` says that the node does not know the field `decrypted`, warn and return `body` without it.

    Otherwise return None.
    """
    if "decrypted" not in body or not is_unknown_field(error, "decrypted"):
        return None
    report(DeployWarning("decrypted values are stored as plain text until the nodes are upgraded"))
    return _without_field(body, "decrypted")


def send_with_optional_param[T](send: Callable[..., T], name: str) -> T:
    """Call `send` with the query parameter `name` set to true, and retry without it if the node rejects it."""
    try:
        return send(**{name: "true"})
    except ApiError as error:
        if not is_unknown_parameter(error, name):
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
        if "stage" in body and is_unknown_field(error, "stage"):
            return await put_stack_with_fallbacks(client, path, _without_field(body, "stage"), report)
        if (plain := drop_decrypted_field_if_rejected(body, error, report)) is not None:
            return await put_stack_with_fallbacks(client, path, plain, report)
        if not is_unknown_field(error, "access", "x-writable"):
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
