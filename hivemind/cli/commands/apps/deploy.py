"""The ``hivemind app deploy`` command, and its dry run ``hivemind app plan``."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from consensus.model.namespace import DEFAULT
from hivemind.cli.commands.apps import update as app_update
from hivemind.cli.connection.namespace_guard import confirm_cross_namespace_deploy
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.specs.app_spec import make_deploy_body
from hivemind.cli.specs.container_args import ContainerArgsCommand
from hivemind.cli.specs.spec_options import add_spec_options
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import ExitCode, print_note
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format, print_sentence_or_fields
lazy from hivemind.progress.app_progress import wait_for_replicas
lazy from hivemind.progress.deploy_changes import print_new_app_warnings

_MAX_LISTED_PORTS = 5
_SCHEMES = {**dict.fromkeys((80, 3000, 5000, 8000, 8080), "http"), 443: "https", 8443: "https"}
_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for the replicas to become healthy.")


@click.command(cls=ContainerArgsCommand)
@click.option("--name", help="Name of the app.")
@add_spec_options
@_detach
@click.option("--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for the replicas.")
@click.argument("args", nargs=-1)
@pass_session
def deploy(session: Session, file: Path | None, detach: bool, timeout: float, **options: Any) -> None:
    """Deploy an app.

    ARGS after -- are passed to the container's command. With --file, an existing app is updated.
    """
    deploy_app(session, file, detach, timeout, **options)


def deploy_app(session: Session, file: Path | None, detach: bool, timeout: float, **options: Any) -> None:
    """Deploy the app that `file` and the options of `add_spec_options` describe."""
    body = make_deploy_body(file, **options)
    session = session.with_namespace_of_spec(body)
    if file is not None and (namespace := _find_app_namespace(session, body["name"])) is not None:
        session.ask(lambda client: confirm_cross_namespace_deploy(client, body["name"], namespace))
        app_update.update_app_and_wait(session, body, detach, timeout)
        return
    answer = extract_and_print_warnings(session.output, session.ask(lambda client: client.post("/deploy", body)))
    if not detach:
        wait_for_replicas(session, body["name"], timeout, is_deploy=True)
        print_new_app_warnings(session, body["name"])
    print_sentence_or_fields(session.output, answer, f"{body['name']} is {'starting' if detach else 'deployed'}.")
    if session.output != "table":
        return
    publishes = any(port.get("host_port") for port in body.get("ports") or ())
    for url in list_app_urls(body, _find_non_localhost_api_url(session) if publishes else ""):
        print_note(f"{body['name']} is published at {url}")


def _find_non_localhost_api_url(session: Session) -> str:
    """Return the API's URL, with `localhost` replaced by a node's address so that other machines can use it."""
    server = session.link.servers[0]
    if urlsplit(server).hostname not in ("localhost", "127.0.0.1", "::1"):
        return server
    try:
        nodes = session.ask(lambda client: client.get("/nodes", fields="address,status"))["nodes"]
    except ApiError:
        return server  # The user may not read nodes.
    address = next((node["address"] for node in nodes if node["status"] == "ready"), "")
    return f"//{f'[{address}]' if ':' in address else address}" if address else server


def list_app_urls(spec: Mapping[str, Any], server: str) -> list[str]:
    """Return the URLs of an app whose spec the API has accepted.

    These are its domains, and its published ports on the host of `server`. Only well-known HTTP ports get an HTTP
    scheme.
    """
    host = urlsplit(server).hostname or ""
    urls = [
        f"{'http' if route.get('tls') == 'off' else 'https'}://{route['domain']}{route.get('path', '/')}"
        for route in spec.get("routes") or ()
    ]
    for port in [port for port in spec.get("ports") or () if port.get("host_port")][:_MAX_LISTED_PORTS]:
        address = port.get("host_address") if port.get("host_address") not in (None, "0.0.0.0", "::") else host
        place = f"{f'[{address}]' if ':' in address else address}:{port['host_port']}"
        protocol = port.get("protocol", "tcp").lower()
        scheme = _SCHEMES.get(port["container_port"], protocol) if protocol == "tcp" else protocol
        urls.append(f"{scheme}://{place}")
    return urls


def _find_app_namespace(session: Session, name: str) -> str | None:
    """Return the namespace of the app `name`, or None if there is no such app."""
    try:
        app = session.ask(lambda client: client.get(f"/apps/{path_part(name)}"))
    except ApiError as error:
        if error.status != 404:
            raise
        return None
    return str(app.get("namespace", DEFAULT))  # Servers that run the first Hivemind version have no namespaces.


@click.command(cls=ContainerArgsCommand)
@click.option("--name", help="Name of the app.")
@add_spec_options
@click.argument("args", nargs=-1)
@pass_session
def plan(session: Session, file: Path | None, **options: Any) -> None:
    """Dry run: show where a deploy would place the replicas. Exits 1 if a replica cannot be placed.

    For an existing app, also show the spec changes.
    """
    body = make_deploy_body(file, **options)
    session = session.with_namespace_of_spec(body)
    query = {"dry_run": True, "update": True}
    answer = session.ask(lambda client: client.request("POST", "/deploy", body=body, params=query)).data
    if session.output == "table" and (namespace := _find_app_namespace(session, body["name"])) is not None:
        title = "app" if namespace == DEFAULT else f"app in namespace {namespace}"
        app_update.print_spec_diff(app_update.fetch_current_spec(session, body["name"]), title, body, "deploy")
    _show_placement_plan(session, body, answer)
    if any(placement["node_id"] is None for placement in answer["placements"]):
        sys.exit(ExitCode.GENERAL)


def _show_placement_plan(session: Session, body: dict[str, Any], answer: dict[str, Any]) -> None:
    if session.output != "table":
        print_in_output_format(session.output, answer)
        return
    extract_and_print_warnings(session.output, answer)
    print_in_output_format(
        session.output, answer["placements"], {"NODE": "node_id", "SCORE": "score.total", "WHY": "message"}
    )
    for task_id in answer["preempted"]:
        click.echo(f"would be preempted and rescheduled: {task_id}")
    if "image_digest" in answer:
        click.echo(f"all replicas would run {body['image']} with digest {answer['image_digest']}")
    click.echo(answer["message"])
