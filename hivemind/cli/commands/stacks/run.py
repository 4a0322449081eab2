"""``hivemind stack run``: a command in a new container of a service, as with `docker compose run`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.specs.env_options import apply_env_flags
from hivemind.deploying.compose_files import resolve_stack

_LEFT_OUT = {"init_containers", "labels", "name", "sidecars"}


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("service")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option("--env", "-e", multiple=True, metavar="KEY[=VALUE]", help="Set an environment variable (repeatable).")
@click.option("--user", "-u", metavar="USER[:GROUP]", help="User of the command, by name or number.")
@click.option("--workdir", "-w", metavar="PATH", help="Working directory of the command.")
@click.option("--no-tty", "--no-TTY", "-T", is_flag=True, help="Use no terminal (default: if there is one).")
@click.option("--rm", "--no-deps", "--interactive", "-i", is_flag=True, hidden=True, expose_value=False)
@pass_session
def run(
    session: Session,
    service: str,
    command: Sequence[str],
    env: Sequence[str],
    user: str | None,
    workdir: str | None,
    no_tty: bool,
) -> None:
    """Run COMMAND in a new container of a deployed service, and exit with its exit code.

    The container has the image, variables, volumes and networks of the service, but no ports. --namespace names the
    stack (default: that of the compose file here).
    """
    from hivemind.cli.commands.apps.run_once import make_name, run_once

    own = replace(session, namespace=session.namespace or resolve_stack("."))
    spec: dict[str, Any] = own.run(lambda client: client.app_spec(service))
    body = {name: value for name, value in spec.items() if name in _list_container_fields() - _LEFT_OUT}
    body |= {"name": make_name(service), "namespace": own.namespace, "replicas": 1}
    body["env"] = apply_env_flags(spec.get("env") or {}, env, (), ())
    body |= {name: value for name, value in (("user", user), ("working_dir", workdir)) if value is not None}
    if command:
        body.pop("command", None)
        body["args"] = list(command)
    terminal = not no_tty and sys.stdin.isatty() and sys.stdout.isatty()
    sys.exit(run_once(own, body, interactive=terminal, terminal=terminal))


def _list_container_fields() -> set[str]:
    """Return the fields of a spec that are about its containers: those that apps and jobs share."""
    from consensus.model.app_spec import AppSpec
    from consensus.model.job import JobSpec

    return {*AppSpec.__struct_fields__} & {*JobSpec.__struct_fields__}
