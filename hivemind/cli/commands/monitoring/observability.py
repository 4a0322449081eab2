"""``hivemind observability …``: exports to other systems."""

from __future__ import annotations

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.printing import show
from hivemind.terminal.remarks import Exit

_COLUMNS = {
    "NODE": "node_id",
    "EXPORT": "name",
    "STATE": "state",
    "SENT": "sent",
    "LOST": "dropped",
    "DETAILS": "message",
}


@click.group()
def observability() -> None:
    """Give metrics, traces and logs to other systems."""


@observability.command("status")
@pass_session
def status(session: Session) -> None:
    """Show the exports of each node, and how they do."""
    answer = session.ask(lambda client: client.get("/observability"))
    if session.output != "table":
        show(session.output, answer)
        return
    show(session.output, answer["nodes"], _COLUMNS)
    for problem in answer["problems"]:
        click.echo(f"hivemind: node {problem['node_id']} did not answer: {problem['message']}", err=True)


@observability.command("metrics")
@click.option("--port", type=click.IntRange(1, 65535), help="The port on every node; 9090 if there was none.")
@click.option("--path", help="The path of the metrics; /metrics if there was none.")
@click.option("--collector", "collectors", multiple=True, help="A group of metrics to serve; by default all.")
@pass_session
def metrics(session: Session, **options: Any) -> None:
    """Serve the metrics of every node at a port of their own, without a login."""
    body = {name: list(value) if isinstance(value, tuple) else value for name, value in options.items() if value}
    show(session.output, session.ask(lambda client: client.post("/observability/metrics/configure", body)))


@observability.command("tracing")
@click.option("--endpoint", help="A URL such as http://jaeger:14268/api/traces.")
@click.option("--service-name", help="The name of the cluster in traces.")
@click.option("--sample-rate", type=click.FloatRange(0, 1), help="The share of requests that are traced.")
@click.option("--secret", help="The secret with the login: `user:password` or a token.")
@pass_session
def tracing(session: Session, **options: Any) -> None:
    """Send traces of requests to Jaeger or an OTLP receiver, with the containers that they start."""
    body = {name: value for name, value in options.items() if value is not None}
    show(session.output, session.ask(lambda client: client.post("/observability/tracing/configure", body)))


@observability.command("logging")
@click.option("--endpoint", help="A URL such as http://elasticsearch:9200, or syslog://HOST:PORT.")
@click.option("--index", help="The index in Elasticsearch, or the name of the source in other targets.")
@click.option("--level", help="The lowest level of the nodes' own lines: debug, info, warning or error.")
@click.option("--secret", help="The secret with the login: `user:password` or a token.")
@click.option("--tenant-id", help="The tenant in Loki (header X-Scope-OrgID).")
@pass_session
def logging(session: Session, **options: str | None) -> None:
    """Send the logs of all containers and nodes to Elasticsearch, Loki, an OTLP receiver or syslog."""
    body = {name: value for name, value in options.items() if value is not None}
    show(session.output, session.ask(lambda client: client.post("/observability/logging/configure", body)))


@observability.command("test")
@click.argument("export", type=click.Choice(["tracing", "logging"]))
@pass_session
def test(session: Session, export: str) -> None:
    """Send a test item, and show whether the target has taken it."""
    answer = session.ask(lambda client: client.post(f"/observability/{export}/test"))
    show(session.output, answer)
    if not answer["taken"]:
        raise SystemExit(Exit.GENERAL)


@observability.command("off")
@click.argument("export", type=click.Choice(["metrics", "tracing", "logging"]))
@pass_session
def off(session: Session, export: str) -> None:
    """End the export of metrics, tracing or logging."""
    show(session.output, session.ask(lambda client: client.delete(f"/observability/{export}")))
