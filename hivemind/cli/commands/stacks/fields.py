"""The ``hivemind set`` and ``unset`` commands, which change the saved settings of a stack's service."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

from hivemind.cli.commands.stacks.deploys import make_timeout_option
from hivemind.cli.commands.stacks.settings import (
    STACK_OPTION,
    fetch_stack_settings,
    resolve_target_stack,
    submit_stack_settings_change,
)
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.specs.build_flags import BUILD_FIELDS, BUILT_SERVICE, add_build_options, pop_build_setting_flags
from hivemind.cli.specs.container_args import ContainerArgsCommand
from hivemind.cli.specs.patch_flags import make_service_change
from hivemind.cli.specs.spec_options import add_field_options
from hivemind.cli.specs.strategy_options import add_strategy_options
from hivemind.cli.templates.data_loss import add_yes_option, may_ask
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"FIELD": "field", "VALUE": "value"}
_add_detach_option = click.option("--detach", "-d", is_flag=True, help="Do not wait for the deploy.")


def _resolve_stack_and_service(session: Session, stack: str | None, service: str) -> tuple[str, str]:
    """Return the stack name and the service name. `service` may include the stack, as in ``shop/web``."""
    own, slash, name = service.rpartition("/")
    if slash and stack not in (None, own):
        raise click.UsageError(f"--stack is {stack!r}, but {service!r} names another stack")
    return own if slash else resolve_target_stack(session, stack), name


@click.command("set", cls=ContainerArgsCommand)
@click.argument("name", metavar="SERVICE")
@STACK_OPTION
@click.option(
    "--extends", metavar="SERVICE", help="Add a worker with the image, variables and databases of this service."
)
@click.option("--schedule", help='With --extends: add a cron job, with a schedule such as "0 3 * * *" or @daily.')
@click.option(
    "--redirect",
    "redirects",
    multiple=True,
    metavar="FROM=TO",
    help="Redirect a domain, as in www.example.com=example.com (repeatable).",
)
@click.option(
    "--field",
    "fields",
    multiple=True,
    metavar="FIELD[.KEY]=VALUE",
    help="Set any field of the spec to text or JSON, as in time_zone=Europe/Berlin (repeatable).",
)
@click.option(
    "--remove",
    "removals",
    multiple=True,
    metavar="FIELD[.KEY]",
    help="Remove a value that the stack's files have, such as ports.5432/tcp (repeatable).",
)
@add_build_options
@add_field_options
@add_strategy_options
@_add_detach_option
@make_timeout_option()
@click.argument("args", nargs=-1)
@pass_session
def set_fields(session: Session, /, name: str, stack: str | None, detach: bool, timeout: float, **options: Any) -> None:
    """Change a stack's service, or add a worker or cron job. Pushes and later deploys keep the change.

    Mounts, ports, domains and variables are added to the service's. ARGS after -- replace the command's arguments.
    Without flags, list the service's settings. The build flags are for `web` in a project without a compose file, and
    take effect with its next build.

    \b
    hivemind set web -n shop --volume uploads:/app/uploads --health-http /up
    hivemind set web -n shop --redirect www.example.com=example.com
    hivemind set web -n shop --start-command 'node apps/api/main.js' --system-package ffmpeg
    hivemind set worker -n shop --extends web -- celery -A shop worker
    hivemind set cleanup -n shop --extends web --schedule @daily -- python manage.py clearsessions
    """
    stack, name = _resolve_stack_and_service(session, stack, name)
    build = pop_build_setting_flags(name, options)
    change = make_service_change({}, **options) and make_service_change(
        _fetch_app_spec(session.with_namespace(stack), name), **options
    )
    if build or change:
        _send_settings_change(session, stack, name, change, build, detach=detach, timeout=timeout)
        return
    settings = fetch_stack_settings(session, stack)
    if not (rows := list(_list_service_setting_rows(session, settings, name))):
        _require_service(session, stack, settings, name)
    print_in_output_format(session.output, rows, _COLUMNS)
    if name == BUILT_SERVICE and settings.get("is_build_pending"):
        print_note("The running version was built with other build settings; the next deploy applies these.")


def _send_settings_change(
    session: Session, stack: str, service: str, change: Mapping[str, Any], build: Mapping[str, Any], **options: Any
) -> None:
    # Send `build` only if set, because older nodes reject it.
    body = {"services": {service: change} if change else {}} | ({"build": build} if build else {})
    submit_stack_settings_change(session, stack, body, **options)


def _require_service(session: Session, stack: str, settings: Mapping[str, Any], name: str) -> None:
    """Raise click.UsageError if the stack has no such service. Before the first deploy, any name is accepted."""
    detail = session.ask(lambda client: client.get(f"/stacks/{path_part(stack)}"))
    names = sorted(each["name"].rpartition("/")[2] for each in (*detail["services"], *detail.get("jobs", ())))
    is_saved = any(each["name"] == name for each in settings["services"])
    if names and name not in names and not is_saved:
        raise click.UsageError(f"expected a service of stack {stack} ({', '.join(names)}), got {name!r}")


def _fetch_app_spec(session: Session, name: str) -> dict[str, Any]:
    """Return the spec of a deployed app, or an empty spec for a job or a new service."""
    try:
        return dict(session.run(lambda client: client.app_spec(name)))
    except ApiError as error:
        if error.status != 404:
            raise
        return {}


def _list_service_setting_rows(session: Session, settings: Mapping[str, Any], service: str) -> Iterator[dict[str, Any]]:
    """Yield a row for each saved setting of a service, under the field name that `unset` accepts."""
    build = settings.get("build", {}) if service == BUILT_SERVICE else {}
    empty: dict[str, Any] = {"resources": {}, "replicas": None}
    own = next((each for each in settings["services"] if each["name"] == service), empty)

    def is_saved(row: Mapping[str, Any]) -> bool:
        return bool(row["service"] == service and row["source"] == "setting")

    values = {field: build[field] for field in BUILD_FIELDS if field in build}
    values |= {"extends": own["extends"]} if own.get("extends") else {}
    values |= {each["field"]: each["value"] for each in own.get("fields", ())}
    values |= {f"resources.{key}": amount for key, amount in own["resources"].items()}
    values |= {} if own["replicas"] is None else {"replicas": own["replicas"]}
    for row in filter(is_saved, settings["variables"]):
        values[f"env.{row['name']}"] = "<secret>" if row["secret"] else row["value"]
    for route in (row["route"] for row in filter(is_saved, settings["routes"])):
        path = route.get("path", "/").removesuffix("/") if not route.get("exact") else route.get("path", "/")
        values[f"routes.{'=' * bool(route.get('exact'))}{route['domain']}{path if path != '/' else ''}"] = route
    for field, value in values.items():
        text = "<removed>" if value is None else value if isinstance(value, str) else json.dumps(value)
        yield {"field": field, "value": text if session.output == "table" else value}


@click.command()
@click.argument("name", metavar="SERVICE")
@click.argument("fields", nargs=-1, metavar="FIELD[.KEY]...")
@STACK_OPTION
@click.option("--all", "is_all", is_flag=True, help="Remove all its settings. This deletes an added service.")
@add_yes_option
@_add_detach_option
@make_timeout_option()
@pass_session
def unset(
    session: Session,
    name: str,
    fields: Sequence[str],
    stack: str | None,
    is_all: bool,
    yes: bool,
    detach: bool,
    timeout: float,
) -> None:
    """Remove settings of a stack's service, so that the values in its files return. Volumes keep their data.

    `hivemind set SERVICE` lists the settings.

    \b
    hivemind unset web -n shop health_check volumes./app/uploads
    hivemind unset web -n shop start_command
    hivemind unset worker -n shop --all
    """
    stack, name = _resolve_stack_and_service(session, stack, name)
    if bool(fields) == is_all:
        raise click.UsageError(f"expected either fields or --all; `hivemind set {name} -n {stack}` lists the fields")
    if "extends" in fields:
        raise click.UsageError(f"{name} cannot run without the service that it extends; --all deletes it")
    parts = (each.partition(".") for each in fields)
    names, is_added = [field.replace("-", "_") + dot + _strip_trailing_slash(key) for field, dot, key in parts], False
    if is_all:
        settings = fetch_stack_settings(session, stack)
        if any(each["name"] == name for each in settings["databases"]):
            raise click.UsageError(f"{name} is a database: name its fields, or use `hivemind database rm`")
        is_added = any(each["name"] == name and (each["spec"] or each.get("extends")) for each in settings["services"])
        names = [each["field"] for each in _list_service_setting_rows(session, settings, name)]
        if not (is_added or names):
            _require_service(session, stack, settings, name)
            print_note(f"Service {name} of stack {stack} has no settings.")
            return
    build = dict.fromkeys(each for each in names if each in BUILD_FIELDS and name == BUILT_SERVICE)
    others = [each for each in names if each not in build]
    change: dict[str, Any] = {"spec": None} if is_added else {"unset": others} if others else {}
    if may_ask(yes=yes) and any(each.partition(".")[0] == "volumes" for each in change.get("unset", ())):
        _confirm_unmount(session, stack, {"services": {name: change}})
    _send_settings_change(session, stack, name, change, build, detach=detach, timeout=timeout)


def _strip_trailing_slash(key: str) -> str:
    return key.rstrip("/") or key if key.startswith("/") else key


def _confirm_unmount(session: Session, stack: str, changes: Mapping[str, Any]) -> None:
    """Show the warnings from a dry run of unmounting a volume, and ask for confirmation. Raises click.Abort."""
    plan = session.ask(
        lambda client: client.patch(f"/stacks/{path_part(stack)}/settings", {**changes, "dry_run": True})
    )
    for text in plan["warnings"]:
        warn(text)
    click.confirm("Unmount the volume?", abort=True, err=True)
