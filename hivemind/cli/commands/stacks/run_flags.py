"""The flags of ``docker compose run``, and how they turn a service's spec into a one-off app."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec import Struct

from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.specs.env_options import apply_env_flags
from hivemind.cli.specs.mount_syntax import parse_mounts
from hivemind.cli.specs.short_syntax import parse_key_value, parse_ports
lazy from consensus.model.workload import WorkloadSpec
lazy from hivemind.cli.commands.apps.run_once import make_unique_name

_EXCLUDED_FIELDS = {"init_containers", "labels", "name", "sidecars"}
_MOUNTS = ("volumes", "binds", "scratch", "anonymous_volumes")

RUN_OPTIONS = combine_options(
    (
        click.argument("service"),
        click.argument("command", nargs=-1, type=click.UNPROCESSED),
        click.option(
            "--env", "-e", multiple=True, metavar="KEY[=VALUE]", help="Set an environment variable (repeatable)."
        ),
        click.option(
            "--env-from-file",
            multiple=True,
            type=click.Path(exists=True, path_type=Path),
            help="Read variables from a file of KEY=VALUE lines (repeatable).",
        ),
        click.option("--entrypoint", help="Override the entrypoint, and drop the service's command."),
        click.option("--user", "-u", metavar="USER[:GROUP]", help="User name or ID."),
        click.option("--workdir", "-w", metavar="PATH", help="Working directory."),
        click.option("--volume", "-v", multiple=True, metavar="SOURCE:PATH", help="Mount a volume or a host path."),
        click.option("--publish", "-p", multiple=True, metavar="PORT:PORT", help="Publish a port (repeatable)."),
        click.option("--service-ports", "-P", is_flag=True, help="Publish the service's ports."),
        click.option("--use-aliases", is_flag=True, help="Use the service's network aliases."),
        click.option("--cap-add", multiple=True, metavar="CAPABILITY", help="Add a Linux capability (repeatable)."),
        click.option("--cap-drop", multiple=True, metavar="CAPABILITY", help="Drop a capability (repeatable)."),
        click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable)."),
        click.option("--name", help="Name of the container's app (default: the service's, with a random suffix)."),
        click.option("--detach", "-d", is_flag=True, help="Print the name, and do not wait for the command."),
        click.option("--interactive", "-i", is_flag=True, help="Attach standard input, even without a terminal."),
        click.option(
            "--no-tty",
            "--no-TTY",
            "-T",
            is_flag=True,
            help="Do not allocate a TTY (default: allocate one in a terminal).",
        ),
        click.option("--rm", "--tty", "-t", is_flag=True, hidden=True, expose_value=False),
    )
)


class RunFlags(Struct, frozen=True, kw_only=True):
    """The parsed values of the `docker compose run` flags in `RUN_OPTIONS`."""

    service: str
    command: Sequence[str]
    env: Sequence[str]
    env_from_file: Sequence[Path]
    entrypoint: str | None
    user: str | None
    workdir: str | None
    volume: Sequence[str]
    publish: Sequence[str]
    service_ports: bool
    use_aliases: bool
    cap_add: Sequence[str]
    cap_drop: Sequence[str]
    label: Sequence[str]
    name: str | None
    detach: bool
    interactive: bool
    no_tty: bool

    @property
    def has_terminal(self) -> bool:
        return not self.no_tty and sys.stdin.isatty() and sys.stdout.isatty()

    def make_one_off_spec(self, spec: Mapping[str, Any]) -> dict[str, Any]:
        """Return the request body for a one-off app based on the service's `spec`. Raises click.UsageError."""
        if self.service_ports and self.publish:
            raise click.UsageError("--service-ports and --publish are mutually exclusive")
        kept = {*WorkloadSpec.__struct_fields__} - _EXCLUDED_FIELDS
        body = {name: value for name, value in spec.items() if name in kept and value is not None}
        ports = [port for text in self.publish for port in parse_ports("--publish", text)]
        given = {
            "name": self.name or make_unique_name(self.service.lower()),
            "replicas": 1,
            "env": apply_env_flags(spec.get("env") or {}, self.env, self.env_from_file, ()),
            "user": self.user,
            "working_dir": self.workdir,
            "labels": dict(parse_key_value("--label", text) for text in self.label),
            "ports": spec.get("ports") if self.service_ports else ports,
            "aliases": self.use_aliases and list(dict.fromkeys([self.service.lower(), *spec.get("aliases", ())])),
        }
        for field, added, removed in (
            ("cap_add", self.cap_add, self.cap_drop),
            ("cap_drop", self.cap_drop, self.cap_add),
        ):
            body[field] = [each for each in dict.fromkeys([*body.get(field, ()), *added]) if each not in removed]
        body |= {name: value for name, value in given.items() if value}
        self._apply_mount_flags(body)
        self._apply_command_flags(body)
        return body

    def _apply_mount_flags(self, body: dict[str, Any]) -> None:
        """Add the mounts from the flags. Each replaces any mount that the service has at the same path."""

        def find_path(mount: Mapping[str, Any] | str) -> str:
            return (mount if isinstance(mount, str) else str(mount["mount_path"])).rstrip("/")

        added = parse_mounts([("--volume", text) for text in self.volume])
        taken = {find_path(mount) for mounts in added.values() for mount in mounts}
        for field in _MOUNTS if added else ():
            body[field] = [
                *(each for each in body.get(field, ()) if find_path(each) not in taken),
                *added.get(field, ()),
            ]

    def _apply_command_flags(self, body: dict[str, Any]) -> None:
        """Apply the command flags, and normalize the result to `entrypoint` and `args`.

        These two fields correspond to Docker's entrypoint and command.
        """
        command = body.pop("command", None)
        if "entrypoint" in body and command is not None:
            body["args"] = [*command, *body.get("args", ())]
        elif command is not None and not self.command:
            body["entrypoint"] = command
        if self.entrypoint is not None:
            try:
                body |= {"entrypoint": shlex.split(self.entrypoint), "args": []}
            except ValueError as error:
                raise click.UsageError(f"--entrypoint: {error}") from None
        if self.command:
            body["args"] = list(self.command)
