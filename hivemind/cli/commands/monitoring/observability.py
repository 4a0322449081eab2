"""The ``hivemind observability`` commands, which export metrics, traces and logs to other systems."""

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format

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
    """Export metrics, traces and logs."""


@observability.command("status")
@pass_session
def status(session: Session) -> None:
    """Show the status of each node's exports."""
    answer = session.ask(lambda client: client.get("/observability"))
    if session.output != "table":
        print_in_output_format(session.output, answer)
        return
    print_in_output_format(session.output, answer["nodes"], _COLUMNS)
    for problem in answer["problems"]:
        click.echo(f"hivemind: node {problem['node_id']} did not respond: {problem['message']}", err=True)


@observability.command("metrics")
@click.option("--port", type=click.IntRange(1, 65535), help="Port on every node (initially: 9090).")
@click.option("--path", help="URL path of the metrics (initially: /metrics).")
@click.option("--collector", "collectors", multiple=True, help="Metric group to serve (default: all).")
@pass_session
def metrics(session: Session, **options: Any) -> None:
    """Serve each node's Prometheus metrics on a separate port, without authentication."""
    body = {name: list(value) if isinstance(value, tuple) else value for name, value in options.items() if value}
    print_in_output_format(
        session.output, session.ask(lambda client: client.post("/observability/metrics/configure", body))
    )


@observability.command("tracing")
@click.option("--endpoint", help="Target URL, such as http://jaeger:14268/api/traces.")
@click.option("--service-name", help="Name of the cluster in traces.")
@click.option("--sample-rate", type=click.FloatRange(0, 1), help="Fraction of requests to trace.")
@click.option("--secret", help="Secret with the credentials: `user:password` or a token.")
@pass_session
def tracing(session: Session, **options: Any) -> None:
    """Send traces of requests, and of the containers that they start, to Jaeger or an OTLP receiver."""
    body = {name: value for name, value in options.items() if value is not None}
    print_in_output_format(
        session.output, session.ask(lambda client: client.post("/observability/tracing/configure", body))
    )


@observability.command("logging")
@click.option("--endpoint", help="Target URL, such as http://elasticsearch:9200 or syslog://HOST:PORT.")
@click.option("--index", help="Elasticsearch index, or the source name for other targets.")
@click.option("--level", help="Minimum level of daemon logs: debug, info, warning or error.")
@click.option("--secret", help="Secret with the credentials: `user:password` or a token.")
@click.option("--tenant-id", help="Loki tenant (X-Scope-OrgID header).")
@pass_session
def logging(session: Session, **options: str | None) -> None:
    """Send all container and daemon logs to Elasticsearch, Loki, an OTLP receiver or syslog."""
    body = {name: value for name, value in options.items() if value is not None}
    print_in_output_format(
        session.output, session.ask(lambda client: client.post("/observability/logging/configure", body))
    )


@observability.command("test")
@click.argument("export", type=click.Choice(["tracing", "logging"]))
@pass_session
def test(session: Session, export: str) -> None:
    """Send a test item, and show whether the target accepted it."""
    answer = session.ask(lambda client: client.post(f"/observability/{export}/test"))
    print_in_output_format(session.output, answer)
    if not answer["taken"]:
        raise SystemExit(ExitCode.GENERAL)


@observability.command("off")
@click.argument("export", type=click.Choice(["metrics", "tracing", "logging"]))
@pass_session
def off(session: Session, export: str) -> None:
    """Disable the export of metrics, tracing or logging."""
    print_in_output_format(session.output, session.ask(lambda client: client.delete(f"/observability/{export}")))
