"""Prints the CLI's request and deploy errors, and maps them to exit codes."""

import errno
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn

import click

from hivemind.client import ApiError, ClientError, ServerUnreachable, UntrustedServer
from hivemind.system.exception_groups import first_error
from hivemind.terminal.notes_and_exit_codes import ExitCode, suppress_repeated_warnings
lazy from hivemind.cli.compose_name_hints import suggest_unprefixed_name
lazy from hivemind.cli.older_node_hints import explain_older_node
lazy from hivemind.client import error_text
lazy from hivemind.deploying.errors import DeployError, InvalidInput

LIST_NAMESPACES = "hivemind.list_namespaces"
"""The key in click's `meta` of a function that lists the cluster's namespaces, for hints in error messages."""
READ_NODE_VERSION = "hivemind.read_node_version"
"""The key in click's `meta` of a function that returns the name and version of the node that serves the requests."""
_EXIT_BY_STATUS = {
    400: ExitCode.USAGE,
    422: ExitCode.USAGE,
    401: ExitCode.AUTHENTICATION,
    403: ExitCode.PERMISSION,
    404: ExitCode.NOT_FOUND,
    409: ExitCode.CONFLICT,
}


_UNTRUSTED_SERVER_HINT = (
    "hivemind: somebody may be intercepting the connection. If the cluster was recreated, run `hivemind admin ca"
    " --fingerprint` on a node, and here `hivemind login --ca-fingerprint FINGERPRINT`. If the certificate is"
    " expired or not yet valid, check the clocks of both machines"
)
_UNKNOWN_CA_HINT = (
    "hivemind: at a node's own address, the certificate is from the cluster's CA. To trust it, log in with"
    " `hivemind login`, or set HIVEMIND_CA_FINGERPRINT to the output of `hivemind admin ca --fingerprint` on a node"
)
_COMMANDS = {
    "apps": "app update {}",
    "jobs": "job update --name {}",
    "services": "service update {}",
    "secrets": "secret update {}",
    "config-files": "config-file update {}",
    "certificates": "certificate update {} CERTIFICATE KEY",
    "backup-schedules": "volume backup-schedule update {}",
}
"""Maps the resource path of an API update to the equivalent CLI command."""


def rewrite_api_hints_for_cli(message: str) -> str:
    """Rewrite an API error message to recommend CLI commands instead of API requests."""

    def command(call: re.Match[str]) -> str:
        noun, name, namespace = call.groups()
        if noun not in _COMMANDS:
            return call[0]
        scope = f" -n {namespace}" if namespace else ""
        return f"`hivemind {_COMMANDS[noun].format(name)}{scope}`"

    message = message.replace(error_text.ADVISED_NAMESPACE, "with -n")
    if (busy := re.search(error_text.BUSY_APP, message)) is not None:
        wait = f"wait {busy[2]}" if busy[3] else f"deployment promote {busy[1]}"
        message = message.replace(busy[0], f"{busy[0]}: `hivemind {wait}` or `hivemind app rollback {busy[2]}`")
    message = re.sub(error_text.MOUNTED_VOLUME, _suggest_stop_command, message)
    message = re.sub(error_text.ABSENT_OBJECT, _suggest_list_command, message)
    message = re.sub(error_text.SERVICE_OF_APPS, r"\g<0>: `hivemind rm \1` deletes both", message)
    return re.sub(error_text.ADVISED_REQUEST, command, message)


def _suggest_stop_command(mounted: re.Match[str]) -> str:
    problem, namespace, containers = mounted.groups()
    apps = dict.fromkeys(re.sub(r"\.\d+(\.[0-9a-f]{10})?$", "", each) for each in containers.split(", "))
    scope = f" -n {namespace}" if namespace else ""
    return f"{problem}: `hivemind stop {' '.join(apps)}{scope}` first"


def _suggest_list_command(absent: re.Match[str]) -> str:
    noun, namespace = absent[1].replace(" ", "-"), absent[2]
    return (
        f"{absent[0]}: create it with `-n {namespace}`, or give this command the namespace that"
        f" `hivemind {noun} ls -A` shows for it"
    )


def choose_exit_code(error: ClientError) -> ExitCode:
    if isinstance(error, ServerUnreachable):
        return ExitCode.CONNECTION
    if isinstance(error, ApiError):
        return _EXIT_BY_STATUS.get(error.status, ExitCode.GENERAL)
    return ExitCode.GENERAL


def _print_error(error: ClientError) -> None:
    click.echo(f"hivemind: {rewrite_api_hints_for_cli(str(error))}", err=True)
    context = click.get_current_context(silent=True)
    if not isinstance(error, ApiError) or context is None:
        return
    if LIST_NAMESPACES in context.meta and (hint := suggest_unprefixed_name(error, context.meta[LIST_NAMESPACES])):
        click.echo(f"hivemind: {hint}", err=True)
    if READ_NODE_VERSION in context.meta and (hint := explain_older_node(error, context.meta[READ_NODE_VERSION])):
        click.echo(f"hivemind: {hint}", err=True)


def report_errors_and_exit(errors: Sequence[ApiError]) -> None:
    """Print the errors of an operation on several objects, and exit with the first error's code, if any."""
    for error in errors:
        _print_error(error)
    if errors:
        sys.exit(choose_exit_code(errors[0]))


def _exit_on_os_error(error: OSError) -> NoReturn:
    """Print an OS error, such as an unusable file or a full disk behind standard output, and exit."""
    name = "" if error.filename is None else f"{error.filename}: "
    click.echo(f"hivemind: {name}{error.strerror or error}", err=True)
    if error.errno == errno.ENOSPC and error.filename is None:
        # Discard the buffered output, or Python would report the error again when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    sys.exit(ExitCode.GENERAL)


@contextmanager
def translate_deploy_errors() -> Iterator[None]:
    """Convert the errors of `hivemind.deploying` to click exceptions, so that click prints them and exits."""
    try:
        yield
    except Exception as error:
        if not isinstance(error, DeployError):
            raise
        raise (click.UsageError if isinstance(error, InvalidInput) else click.ClickException)(str(error)) from None


class ErrorHandlingGroup(click.Group):
    """The base of the root command group. It prints client errors to standard error, and sets the exit code."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            with suppress_repeated_warnings(), translate_deploy_errors():
                return super().invoke(ctx)
        except ClientError as error:
            problem = error
        except KeyboardInterrupt:
            click.echo(err=True)
            sys.exit(ExitCode.INTERRUPTED)
        except BrokenPipeError:
            raise  # Click handles this and exits.
        except OSError as error:
            _exit_on_os_error(error)
        except BaseExceptionGroup as group:
            first = first_error(group)
            if isinstance(first, BrokenPipeError) and group.split(BrokenPipeError)[1] is None:
                # The reader of our output has exited, as in `| head`. Click ignores this error only outside of a group.
                raise first from None
            if group.split(KeyboardInterrupt)[1] is None:
                click.echo(err=True)
                sys.exit(ExitCode.INTERRUPTED)
            if not isinstance(first, ClientError) or group.split(ClientError)[1] is not None:
                raise
            problem = first
        _print_error(problem)
        if isinstance(problem, ApiError) and problem.status == 401:
            click.echo("hivemind: log in with `hivemind login`, or set HIVEMIND_TOKEN", err=True)
        if isinstance(problem, UntrustedServer):
            click.echo(_UNTRUSTED_SERVER_HINT, err=True)
        elif isinstance(problem, ServerUnreachable) and "CERTIFICATE_VERIFY_FAILED" in str(problem):
            click.echo(_UNKNOWN_CA_HINT, err=True)
        sys.exit(choose_exit_code(problem))
