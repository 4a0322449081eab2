"""The options that all CLI commands share: server, credentials, namespace and output format."""

import functools
import os
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
lazy from socket import socket

import click
from click.core import ParameterSource
from msgspec import Struct, field
from msgspec.structs import replace
lazy from click.shell_completion import CompletionItem

from hivemind.cli.connection.connection_target import ConnectionTarget, choose_target, list_saved_node_urls
from hivemind.cli.connection.saved_contexts import get_context, load_contexts, read_saved_token
from hivemind.cli.error_handling import LIST_NAMESPACES, READ_NODE_VERSION, translate_deploy_errors
from hivemind.client import Basic, Token
from hivemind.client.continuity import Continuity
from hivemind.terminal.notes_and_exit_codes import print_note, warn
lazy from hivemind.cli.connection.name_completion import make_resource_name_completer
lazy from hivemind.cli.connection.node_failover import choose_reachable_node
lazy from hivemind.cli.inputs.secret_and_config_input import read_file
lazy from hivemind.cli.inputs.spec_file import decode_text
lazy from hivemind.client import Client, Credentials, plain
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying.compose_files import resolve_stack_name
lazy from hivemind.system.interruptible import run_interruptible
lazy from hivemind.terminal.go_template import parse_template

API_PORT = 4483
DEFAULT_SERVER = f"http://127.0.0.1:{API_PORT}"
_HOST = re.compile(r"([\w.-]+|\[[\da-fA-F:.]+\])(?::(\d+))?")
TYPED_ARGS_KEY = "hivemind.typed"
"""The key under which click's `meta` stores the command line as the user typed it."""


class Session(Struct, frozen=True):
    """The shared options of a CLI command, with methods that connect to the cluster.

    Attributes:
        server: comma-separated node URLs.
        server_is_given: whether `server` comes from --server or HIVEMIND_SERVER rather than from the last login.
        output: `table`, `json`, `yaml`, or a prefix from `TEMPLATE_FORMAT_PREFIXES` followed by its template.
        namespace: the namespace for new resources and unqualified names.
        namespace_by_flag: whether `namespace` comes from --namespace rather than from HIVEMIND_NAMESPACE.
        given_link: if set, overrides the URLs and CA that the saved contexts would give.
        fails_over: whether to use another node if `server` is down. Commands about that specific node turn it off.
        contacts: a cache of the chosen connection settings. All copies of a session share it, so that a command keeps
            using the node that last responded.
    """

    server: str
    token: str | None
    output: str
    namespace: str | None = None
    namespace_by_flag: bool = False
    server_is_given: bool = True
    given_link: ConnectionTarget | None = None
    fails_over: bool = False
    contacts: dict[tuple[object, ...], tuple[ConnectionTarget, Continuity]] = field(default_factory=dict)

    @property
    def credentials(self) -> Credentials | None:
        """The credentials to send, or None.

        In order of precedence: the given token, a username and password from the environment, the token saved by
        `login`.
        """
        if self.token:
            return Token(self.token)
        username, password = os.environ.get("HIVEMIND_USERNAME"), os.environ.get("HIVEMIND_PASSWORD")
        if username and password:
            return Basic(username, password)
        saved = read_saved_token()
        return None if saved is None else Token(saved)

    def prefix_with_namespace(self, name: str) -> str:
        """Prefix `name` with the chosen namespace, unless it already has a namespace.

        A request has only one namespace, which applies to the name in its path. Use this method for a second name that
        may be in a different namespace.
        """
        return name if self.namespace is None or "/" in name else f"{self.namespace}/{name}"

    @property
    def servers(self) -> list[str]:
        return [server.strip() for server in self.server.split(",") if server.strip()]

    @property
    def link(self) -> ConnectionTarget:
        """The URLs and the CA for all connections to the cluster.

        Raises ServerUnreachable, UntrustedServer or click.UsageError.
        """
        return self._get_target_and_continuity()[0]

    def _get_target_and_continuity(self) -> tuple[ConnectionTarget, Continuity]:
        link, continuity, connection = self._choose_target_once()
        if connection is not None:
            connection.close()
        return link, continuity

    def _choose_target_once(self) -> tuple[ConnectionTarget, Continuity, socket | None]:
        """Choose the node and the CA to connect with, once per command, and cache the result.

        Choosing again could fail during an outage.
        """
        given = self.given_link
        key = (self.server, self.token, self.fails_over, given and (given.ca, *given.servers))
        if key in self.contacts:
            return *self.contacts[key], None
        link, connection = self._choose_target()
        pinned = link.ca if self.fails_over else None
        continuity = Continuity(print_note, lambda: () if pinned is None else list_saved_node_urls(pinned))
        self.contacts[key] = link, continuity
        return link, continuity, connection

    def _choose_target(self) -> tuple[ConnectionTarget, socket | None]:
        """Return the connection target, and the socket to its first server if the reachability check opened one."""
        if self.given_link is not None:
            return self.given_link, None
        credentials = self.credentials
        link = choose_target(self.servers, credentials.token if isinstance(credentials, Token) else None)
        if not self.fails_over or link.ca is None:
            return link, None
        return choose_reachable_node(link)

    def make_client(self, *, anonymous: bool = False) -> Client:
        credentials = None if anonymous else self.credentials
        link, continuity = self._get_target_and_continuity()
        return Client(
            *link.servers, credentials=credentials, namespace=self.namespace, ca=link.ca, continuity=continuity
        )

    def with_namespace(self, namespace: str | None) -> Session:
        return replace(self, namespace=namespace)

    def format_name_for_command(self, name: str) -> str:
        """Format `name` for use in a suggested command, adding ``-n`` if this command was given a namespace."""
        return name if self.namespace is None or "/" in name else f"{name} -n {self.namespace}"

    @property
    def flagged_namespace(self) -> str | None:
        """The namespace from --namespace, or None. Unlike HIVEMIND_NAMESPACE, it overrides the current project."""
        return self.namespace if self.namespace_by_flag else None

    def warn_of_ignored_namespace(self, reason: str) -> None:
        """Say that --namespace has no effect, for a command whose user could expect one."""
        if self.namespace_by_flag:
            warn(f"--namespace is ignored: {reason}")

    def with_namespace_of_spec(self, spec: Mapping[str, Any]) -> Session:
        """Return a session for the namespace of the resource that `spec` describes.

        The namespace in `spec` takes precedence over HIVEMIND_NAMESPACE. Raises click.UsageError if it contradicts
        --namespace.
        """
        own = spec.get("namespace")
        if not own or own == self.namespace:
            return self
        if self.namespace_by_flag:
            raise click.UsageError(f"--namespace is {self.namespace!r}, but `namespace` in the file is {own!r}")
        return replace(self, namespace=str(own))

    def ask[T](self, work: Callable[[AsyncRequests], Coroutine[Any, Any, T]], *, anonymous: bool = False) -> T:
        """Call `work` with a lightweight API client, and return its result.

        `work` must await nothing but that client's requests. It usually runs without an event loop or httpx, which take
        longer to import than the requests take.
        """
        # The first request reuses the connection from the reachability check, so the check adds no latency.
        link, continuity, connection = self._choose_target_once()
        if not plain.is_plain(link.servers, link.ca):
            if connection is not None:
                connection.close()
            return self.run(work, anonymous=anonymous)
        credentials = None if anonymous else self.credentials
        with plain.PlainClient(
            *link.servers, credentials=credentials, namespace=self.namespace, ca=link.ca, continuity=continuity
        ) as client:
            client.adopt(connection)
            return plain.finished(work(client))

    def list_namespaces(self) -> list[str]:
        """Return the names of the namespaces that the user may see. Raises ClientError."""
        return [row["name"] for row in self.ask(lambda client: client.get("/namespaces"))["namespaces"]]

    def read_node_version(self) -> tuple[str, str]:
        """Return the name and the version of the node that serves the requests. Raises ClientError."""
        status = self.ask(lambda client: client.get("/cluster"))
        return status["node_id"], status["version"]

    def run[T](self, work: Callable[[Client], Awaitable[T]], *, anonymous: bool = False) -> T:
        """Run `work` under trio with a full API client, and return its result."""

        async def with_client() -> T:
            async with self.make_client(anonymous=anonymous) as client:
                return await work(client)

        return run_interruptible(with_client)


def _find_default_server() -> str:
    """Return the server of the current context, or the local default if there is none."""
    return load_contexts().server or DEFAULT_SERVER


def _validate_server_option(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    for server in (value or "").split(",") if value is not None else ():
        url = urlsplit(server.strip())
        if url.scheme not in ("http", "https") or not url.netloc:
            # Do not guess the scheme: the user must decide whether a password is sent unencrypted.
            host = _HOST.fullmatch(server.strip())
            example = DEFAULT_SERVER if host is None else f"http://{host[1]}:{host[2] or API_PORT}"
            raise click.BadParameter(f"expected a URL such as {example}, got {server.strip()!r}")
    return value


_SERVER_HELP = "URL of any node, or a comma-separated list for failover."
_TOKEN_HELP = "API token (default: the token saved by `login`)."
_CONTEXT_HELP = "Context to use (default: the last login)."
_NAMESPACE_HELP = "Namespace to use; . is the stack in the current directory."
_OUTPUT_HELP = "Output format."


TEMPLATE_FORMAT_PREFIXES = ("jsonpath=", "custom-columns=", "go-template=")
"""The prefixes of the kubectl output formats that select fields with a template."""
_GO_TEMPLATE = re.compile(r"(?P<kind>(?:go-)?template(?P<file>-?file)?)=(?P<value>.+)", re.DOTALL)


class OutputFormatType(click.Choice[str]):
    """The click type of ``--output``, which also accepts kubectl's formats.

    Commands without a ``wide`` format treat it as ``table``, because detail views are always wide. Formats that start
    with a prefix from `TEMPLATE_FORMAT_PREFIXES` pass through unchanged. A ``go-template-file`` is read and becomes a
    ``go-template``.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        value = value.removeprefix("=")  # as in `-o=json`
        if (match := _GO_TEMPLATE.fullmatch(value)) is not None:
            template = _read_output_template_file(Path(match["value"])) if match["file"] else match["value"]
            try:
                parse_template(template)
            except ValueError as error:
                self.fail(f"{match['kind']}: {error}", param, ctx)
            return f"go-template={template}"
        kind, _, chosen = value.partition("=")
        if value.startswith(TEMPLATE_FORMAT_PREFIXES) and (chosen or kind != "go-template"):
            return value
        if kind.startswith(("jsonpath", "custom-columns", "go-template", "template")):
            example = "go-template='{{.metadata.name}}'" if "template" in kind else "jsonpath='{.metadata.name}'"
            self.fail(f"{kind!r}: use -o {example}, or -o json", param, ctx)
        return "table" if value == "wide" and value not in self.choices else super().convert(value, param, ctx)


def _read_output_template_file(file: Path) -> str:
    """Return the template in `file`; `-` is standard input. Raises click.UsageError."""
    return decode_text(read_file(file), file, fault="is not a template").replace("\r\n", "\n")


OUTPUTS = OutputFormatType(["table", "json", "yaml"])


def _complete_context_name(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    return [name for name in load_contexts().contexts if name.startswith(incomplete)]


def _complete_namespace_name(
    context: click.Context, parameter: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    return make_resource_name_completer("namespace")(context, parameter, incomplete)


_context_option = click.option("--context", help=_CONTEXT_HELP, shell_complete=_complete_context_name)


def add_root_options(group: Callable[..., Any]) -> Callable[..., Any]:
    """Add the shared options to the root command, for use before a command: ``hivemind --server … status``."""

    @click.option("--server", callback=_validate_server_option, help=_SERVER_HELP)
    @click.option("--token", help=_TOKEN_HELP)
    @_context_option
    @click.option("--output", "-o", type=OUTPUTS, help=_OUTPUT_HELP)
    @click.option("--namespace", "-n", help=_NAMESPACE_HELP, shell_complete=_complete_namespace_name)
    @click.pass_context
    @functools.wraps(group)
    def with_outer(context: click.Context, /, **given: str | None) -> Any:
        context.obj = {name: value for name, value in given.items() if value is not None}
        return group()

    return with_outer


def pass_session(
    command: Callable[..., Any], *, outputs: click.Choice[str] = OUTPUTS, with_context: bool = True
) -> Callable[..., Any]:
    """Add the `Session` options, such as ``--server``, to a command, and pass it a `Session` as first argument.

    Options after the command's name override those before it, and both override the environment.
    """

    @click.option(
        "--server",
        envvar="HIVEMIND_SERVER",
        default=_find_default_server,
        show_default=f"the last login, else {DEFAULT_SERVER}",
        callback=_validate_server_option,
        help=_SERVER_HELP,
    )
    @click.option("--token", envvar="HIVEMIND_TOKEN", help=_TOKEN_HELP)
    @click.option("--output", "-o", type=outputs, default="table", show_default=True, help=_OUTPUT_HELP)
    @click.option(
        "--namespace", "-n", envvar="HIVEMIND_NAMESPACE", help=_NAMESPACE_HELP, shell_complete=_complete_namespace_name
    )
    @functools.wraps(command)
    # Translate errors inside the command, so that click adds the command's usage line.
    @translate_deploy_errors()
    def with_session(server: str, token: str | None, output: str, namespace: str | None, **rest: Any) -> Any:
        context, outer = click.get_current_context(), click.get_current_context().find_root().obj or {}
        chosen = {"server": server, "token": token, "output": output, "namespace": namespace}
        by_flag = {name for name in chosen if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
        chosen |= {name: value for name, value in outer.items() if name in chosen and name not in by_flag}
        by_flag |= outer.keys()
        cluster = rest.pop("context", None) if with_context else None
        if cluster := cluster or outer.get("context"):
            chosen = {
                **chosen,
                **{
                    name: value
                    for name, value in _read_context_server_and_token(cluster).items()
                    if name not in by_flag
                },
            }
        if "." in (chosen["namespace"] or ""):
            chosen["namespace"] = resolve_stack_name(str(chosen["namespace"]))
        given = "server" in by_flag or context.get_parameter_source("server") is ParameterSource.ENVIRONMENT
        session = Session(**chosen, namespace_by_flag="namespace" in by_flag, server_is_given=given)  # type: ignore[arg-type]
        session = replace(session, fails_over=not given)
        context.meta[LIST_NAMESPACES] = session.list_namespaces
        context.meta[READ_NODE_VERSION] = session.read_node_version
        return command(session, **rest)

    return _context_option(with_session) if with_context else with_session


pass_session_with_name_output = functools.partial(pass_session, outputs=OutputFormatType([*OUTPUTS.choices, "name"]))
"""A variant of `pass_session` that also allows ``-o name``, for commands that show a single resource."""


def _read_context_server_and_token(name: str) -> dict[str, str]:
    """Return the server and token of a saved context. Raises click.UsageError."""
    saved = get_context(load_contexts(), name)
    if saved.token is None:
        raise click.UsageError(f"log in first: hivemind login --context {name} --server {saved.server}")
    return {"server": saved.server, "token": saved.token}
