"""Templates for CLI commands that send a single request, such as ls, info and delete."""

import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.error_handling import report_errors_and_exit
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
lazy from hivemind.client import ApiError, Response
lazy from hivemind.client._async.requests import AsyncRequests

MULTIPLE_NAMES: dict[str, Any] = {"nargs": -1, "required": True}
"""The keyword arguments of a `click.argument` that accepts one or more names."""
_MULTI_NAME_COMMANDS = ("info", "delete", "rm", "suspend", "resume", "usage")
_NAMESPACED_PATHS = {
    f"{path}/{{name}}"
    for path in (
        "/apps",
        "/services",
        "/security/secrets",
        "/config-files",
        "/cicd/pipelines",
        "/backup-schedules",
        "/certificates",
    )
}
_VERSION_COLUMNS = {"VERSION": "version", "CREATED": "created_at", "CREATED BY": "created_by", "IN USE": "in_use"}


def add_list_command(
    group: click.Group,
    path: str,
    key: str,
    columns: Mapping[str, str],
    text: str,
    *,
    row: Callable[[Row], Row] = lambda row: row,
    qualified: bool = True,
) -> None:
    """Add an `ls` command to `group`, which prints the whole list at the API path `path`.

    Args:
        key: the response field that contains the list.
        text: the help text.
        row: converts an API item to a table row.
        qualified: whether names are unique only within a namespace.
    """

    @group.command("ls", help=text)
    @as_list_command(columns, readable=row, qualified=qualified)
    def ls(session: Session) -> Sequence[Row]:
        return fetch_all_rows(session, path, key)


def add_request(
    group: click.Group,
    name: str,
    method: str,
    path: str,
    text: str,
    *,
    readable: Callable[[Row], Row] = lambda answer: answer,
) -> None:
    """Add a command called `name` to `group`, which sends one request without a body.

    The variables in `path`, such as ``/groups/{name}``, become the command's arguments, and `text` is its help.
    Commands listed in `_MULTI_NAME_COMMANDS` accept several names if the path has one variable. `readable` converts the
    response for table output. A namespaced resource is deleted only if it is in the chosen namespace.
    """
    variables = re.findall(r"\{(\w+)\}", path)
    several = name in _MULTI_NAME_COMMANDS and len(variables) == 1

    def send(session: Session, **arguments: Any) -> None:
        def request(client: AsyncRequests, values: Mapping[str, str]) -> Coroutine[Any, Any, Response]:
            return client.request(method, path.format_map({name: path_part(text) for name, text in values.items()}))

        def shown(answer: Any) -> Any:
            return readable(answer) if session.output == "table" else answer

        async def one(client: AsyncRequests, value: str) -> Any:
            values = {variables[0]: value}
            if method != "DELETE" or path not in _NAMESPACED_PATHS:
                return shown((await request(client, values)).data)
            answer = await run_with_namespace_guard(
                client, path.format(name=path_part(value)), lambda: request(client, values)
            )
            return shown(answer.data)

        if several:
            run_for_each_name(session, arguments[variables[0]], one)
        else:
            print_in_output_format(session.output, shown(session.ask(lambda client: request(client, arguments)).data))

    command = (pass_session_with_name_output if name == "info" else pass_session)(send)
    for argument in reversed(variables):
        command = click.argument(argument, **MULTIPLE_NAMES if several else {})(command)
    group.command(name, help=text)(command)


def add_versions_command(group: click.Group, path: str, text: str) -> None:
    """Add a `versions` command to `group`, which lists the stored versions of a resource at `path`."""

    @group.command(help=text)
    @click.argument("name")
    @pass_session
    def versions(session: Session, name: str) -> None:
        rows = session.ask(lambda client: client.get(f"{path}/{path_part(name)}/versions"))["versions"]
        print_in_output_format(session.output, rows, _VERSION_COLUMNS)


def run_for_each_name(
    session: Session,
    names: Sequence[str],
    work: Callable[[AsyncRequests, str], Coroutine[Any, Any, Any]],
    *,
    before_output: Callable[[], None] = lambda: None,
) -> None:
    """Call `work` for each of `names`, then call `before_output`, then print the responses.

    With several names, JSON and YAML output is a list. If the API rejects one name, the others are still processed, and
    the exit code is that of the first error.
    """
    errors: list[ApiError] = []

    async def all_of(client: AsyncRequests) -> list[Any]:
        answers = []
        for name in names:
            try:
                answers.append(await work(client, name))
            except ApiError as error:
                if len(names) == 1 or error.status == 401:
                    raise
                errors.append(error)
        return answers

    answers = session.ask(all_of)
    before_output()
    if len(names) == 1 or session.output == "table":
        for number, answer in enumerate(answers):
            if number:
                click.echo()
            print_in_output_format(session.output, answer)
    else:
        print_in_output_format(session.output, answers)
    report_errors_and_exit(errors)
