"""Keeps commands that delete or stop something from what is in another namespace.

Without a namespace, the API finds the only row with a name, wherever it is: in the first version, names were unique in
the whole cluster. That suits commands that read, and scripts of that version, but `rm db` must not delete the `db` of
another project.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

import click

from consensus.model.namespace import DEFAULT
from hivemind.cli.connection.session import TYPED
from hivemind.terminal.remarks import print_remark

if TYPE_CHECKING:
    from hivemind.client import ApiError
    from hivemind.client._async.requests import AsyncRequests

T = TypeVar("T")
_FIRST_VERSION = {
    ("app", "delete"),
    ("app", "restart"),
    ("app", "scale"),
    ("job", "delete"),
    ("service", "delete"),
    ("volume", "delete"),
    ("volume", "restore"),
    ("volume", "rollback"),
}
_ASKING = {("certificate", "rm"), ("volume", "backup-schedule", "restore")}
"""Later commands that were released without this check, so that scripts rely on it as on those of the first version."""


async def change_own(
    client: AsyncRequests, path: str, change: Callable[[], Coroutine[Any, Any, T]], *, typed: str = ""
) -> T:
    """Call `change`, which changes the row at `path`, for the namespace that the user chose, or else for `default`.

    If the row is elsewhere, commands of the first version ask on a terminal, and say so in scripts. Others are refused.

    Args:
        typed: what the user typed for the row; by default its name.

    Raises:
        ApiError: also with the command that changes the row, for a row in another namespace.
        click.Abort: the user said no.
    """
    from hivemind.client import ApiError

    if client.namespace is not None or "%2F" in path:
        return await change()
    try:
        return await _change_within(client, DEFAULT, change)
    except ApiError as error:
        if error.status == 400 and "unknown parameter 'namespace'" in error.message:
            return await change()  # a server of the first version
        if error.status != 404:
            raise
        missing = error
    try:
        namespace = (await client.get(path))["namespace"]
    except ApiError as error:
        if error.status != 404:
            raise
        raise (await _explain_container_name(client, path) or missing) from None
    if namespace == DEFAULT:
        raise missing  # of something else
    if await _sees_only(client, namespace):
        return await change()
    name = path.rpartition("/")[2]
    place = _describe_place(name, namespace)
    context = click.get_current_context()
    if context.meta.get(TYPED, ())[:2] not in _FIRST_VERSION and _list_command_names(context) not in _ASKING:
        missing.args = (f"{place}: `{context.command_path} -n {namespace} {typed or name}`",)
        raise missing
    _confirm(place)
    return await _change_within(client, namespace, change)


async def confirm_replacing(client: AsyncRequests, name: str, namespace: str) -> None:
    """Ask before a file replaces the app `name` of `namespace`, unless the user chose that namespace or has no other.

    A file without a namespace may be meant as a new app in `default`. Scripts get a note. Raises click.Abort.
    """
    if (
        client.namespace is None
        and "/" not in name
        and namespace != DEFAULT
        and not await _sees_only(client, namespace)
    ):
        _confirm(f"{_describe_place(name, namespace)}, and the file replaces it; `-n {DEFAULT}` creates another app")


def _describe_place(name: str, namespace: str) -> str:
    return f"{name!r} is in namespace {namespace!r}, not in {DEFAULT!r}"


def _confirm(fact: str) -> None:
    if sys.stdin.isatty():
        click.confirm(f"{fact}. Continue?", abort=True, err=True)
    else:
        print_remark(f"note: {fact}")


def _list_command_names(context: click.Context) -> tuple[str | None, ...]:
    """Return the names of the command and its groups, without that of the program."""
    return () if context.parent is None else (*_list_command_names(context.parent), context.command.name)


async def _change_within(client: AsyncRequests, namespace: str, change: Callable[[], Coroutine[Any, Any, T]]) -> T:
    client.namespace = namespace
    try:
        return await change()
    finally:
        client.namespace = None


async def _explain_container_name(client: AsyncRequests, path: str) -> ApiError | None:
    """Return the error for a path such as ``/apps/web-1``, which has a container in the place of its app."""
    from hivemind.client import ApiError

    kind, _, name = path.strip("/").partition("/")
    try:
        container = await client.get(f"/containers/{name}") if kind == "apps" else None
    except ApiError:
        return None
    if container is None:
        return None
    app, command = container["app"], click.get_current_context().command_path
    return ApiError(404, "NOT_FOUND", f"{name!r} is a container of {app!r}: `{command} {app}` is for the whole app")


async def _sees_only(client: AsyncRequests, namespace: str) -> bool:
    """Return whether `namespace` is the only one that the user may see, and so the usual one for them."""
    return [row["name"] for row in (await client.get("/namespaces"))["namespaces"]] == [namespace]
