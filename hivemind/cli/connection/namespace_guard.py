"""Stop CLI commands from accidentally deleting or stopping a resource in another namespace.

If a request has no namespace, the API accepts a name that is unique in the cluster, in whichever namespace it is. The
reason is that Hivemind's first version had cluster-wide names. This suits read-only commands and old scripts, but `rm
db` must not delete another project's `db`.
"""

import sys
from collections.abc import Callable, Coroutine
from typing import Any

import click

from consensus.model.namespace import DEFAULT
from hivemind.cli.connection.session import TYPED_ARGS_KEY
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.client.error_text import is_unknown_parameter

_FIRST_VERSION_COMMANDS = {
    ("app", "delete"),
    ("app", "restart"),
    ("app", "scale"),
    ("job", "delete"),
    ("service", "delete"),
    ("volume", "delete"),
    ("volume", "restore"),
    ("volume", "rollback"),
}
_CONFIRMING_COMMANDS = {("certificate", "rm"), ("volume", "backup-schedule", "restore")}
"""Newer commands that ask for confirmation, instead of failing, if the resource is in another namespace.

The commands in `_FIRST_VERSION_COMMANDS` behave the same way. These newer ones were also released without the namespace
check, so scripts may rely on them finding resources in other namespaces.
"""


async def run_with_namespace_guard[T](
    client: AsyncRequests, path: str, change: Callable[[], Coroutine[Any, Any, T]], *, typed: str = ""
) -> T:
    """Run `change` on the resource at `path`, restricted to the chosen namespace, or else to `default`.

    If the user chose no namespace and the resource is outside `default`, newer commands fail. For compatibility,
    commands from Hivemind's first version instead ask for confirmation on a terminal, or print a note in scripts.

    Args:
        typed: the resource as the user typed it. Defaults to its name.

    Raises:
        ApiError: the request failed, or the resource is in another namespace. In that case the message suggests the
            right command.
        click.Abort: the user declined.
    """
    if client.namespace is not None or "%2F" in path:
        return await change()
    try:
        return await _run_in_namespace(client, DEFAULT, change)
    except ApiError as error:
        if is_unknown_parameter(error, "namespace"):
            return await change()  # a first-version server, which has no namespaces
        if error.status != 404:
            raise
        missing = error
    try:
        namespace = (await client.get(path))["namespace"]
    except ApiError as error:
        if error.status != 404:
            raise
        raise (await _make_container_not_app_error(client, path) or missing) from None
    if namespace == DEFAULT:
        raise missing  # the 404 was about a different resource
    if await _is_only_visible_namespace(client, namespace):
        return await change()
    name = path.rpartition("/")[2]
    place = _describe_namespace_mismatch(name, namespace)
    context = click.get_current_context()
    if (
        context.meta.get(TYPED_ARGS_KEY, ())[:2] not in _FIRST_VERSION_COMMANDS
        and _get_command_path(context) not in _CONFIRMING_COMMANDS
    ):
        missing.args = (f"{place}: `{context.command_path} -n {namespace} {typed or name}`",)
        raise missing
    _confirm_or_print_note(place)
    if not sys.stdin.isatty():
        # Nobody has chosen the namespace, so the cluster must still be able to refuse a repeated deletion.
        return await change()
    return await _run_in_namespace(client, namespace, change)


async def confirm_cross_namespace_deploy(client: AsyncRequests, name: str, namespace: str) -> None:
    """Ask for confirmation before a spec file replaces an app outside the `default` namespace.

    A file without a namespace may have been meant to create a new app in `default`. Nothing is asked if the user chose
    a namespace or can see only this one. Without a terminal, a note is printed instead. Raises click.Abort if the user
    declines.
    """
    if (
        client.namespace is None
        and "/" not in name
        and namespace != DEFAULT
        and not await _is_only_visible_namespace(client, namespace)
    ):
        _confirm_or_print_note(
            f"{_describe_namespace_mismatch(name, namespace)}, and the file replaces it; `-n {DEFAULT}`"
            " creates another app"
        )


def _describe_namespace_mismatch(name: str, namespace: str) -> str:
    return f"{name!r} is in namespace {namespace!r}, not in {DEFAULT!r}"


def _confirm_or_print_note(fact: str) -> None:
    if sys.stdin.isatty():
        click.confirm(f"{fact}. Continue?", abort=True, err=True)
    else:
        print_note(f"note: {fact}")


def _get_command_path(context: click.Context) -> tuple[str | None, ...]:
    """Return the names of the command's groups and of the command itself, without the program name."""
    return () if context.parent is None else (*_get_command_path(context.parent), context.command.name)


async def _run_in_namespace[T](
    client: AsyncRequests, namespace: str, change: Callable[[], Coroutine[Any, Any, T]]
) -> T:
    client.namespace = namespace
    try:
        return await change()
    finally:
        client.namespace = None


async def _make_container_not_app_error(client: AsyncRequests, path: str) -> ApiError | None:
    """Return a helpful error if an app path such as ``/apps/web-1`` actually names a container, else None."""
    kind, _, name = path.strip("/").partition("/")
    try:
        container = await client.get(f"/containers/{name}") if kind == "apps" else None
    except ApiError:
        return None
    if container is None:
        return None
    app, command = container["app"], click.get_current_context().command_path
    return ApiError(404, "NOT_FOUND", f"{name!r} is a container of {app!r}: `{command} {app}` is for the whole app")


async def _is_only_visible_namespace(client: AsyncRequests, namespace: str) -> bool:
    """Return whether `namespace` is the only namespace that the user can see, and thus their effective default."""
    return [row["name"] for row in (await client.get("/namespaces"))["namespaces"]] == [namespace]
