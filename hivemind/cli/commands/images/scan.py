"""The ``hivemind image scan`` command, which scans an image for vulnerabilities."""

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.terminal.progress import show_bar

SEVERITIES = ("unknown", "low", "medium", "high", "critical")
_COLUMNS = {
    "VULNERABILITY": "id",
    "SEVERITY": "severity",
    "PACKAGE": "affected_package",
    "VERSION": "affected_version",
    "FIXED IN": "fixed_version",
    "TITLE": "name",
}
_TIMEOUT_S = 3600.0


@click.command()
@click.argument("image")
@click.option(
    "--severity",
    type=click.Choice(SEVERITIES, case_sensitive=False),
    help="Show and fail on only this severity or higher.",
)
@click.option("--ignore-unfixed", is_flag=True, help="Ignore vulnerabilities without a fix.")
@pass_session
def scan(session: Session, image: str, severity: str | None, ignore_unfixed: bool) -> None:
    """Scan an image for vulnerabilities.

    Exits 8 if the image violates a security policy or, with --severity or --ignore-unfixed, if any vulnerability is
    shown.
    """
    body = {"image": image, **({} if session.namespace is None else {"namespace": session.namespace})}
    with show_bar(f"scanning {image}"):
        answer = session.ask(
            lambda client: client.request("POST", "/security/scan", body=body, timeout_s=_TIMEOUT_S)
        ).data
    least = SEVERITIES.index(severity or "unknown")
    shown = [
        one
        for one in answer["vulnerabilities"]
        if SEVERITIES.index(one["severity"].lower()) >= least and (one["fixed_version"] or not ignore_unfixed)
    ]
    if session.output == "table":
        _print_scan_result(answer, shown)
    else:
        print_in_output_format(session.output, {**answer, "vulnerabilities": shown})
    own_rule = severity is not None or ignore_unfixed
    if shown if own_rule else not answer["compliant"]:
        raise SystemExit(ExitCode.VULNERABLE)


def _print_scan_result(answer: dict[str, Any], shown: list[dict[str, Any]]) -> None:
    if shown:
        print_in_output_format("table", shown, _COLUMNS)
    counts = ", ".join(f"{number} {name}" for name, number in answer["severities"].items() if number)
    about = f" ({answer['system']})" if answer["system"] else ""
    click.echo(f"{answer['image']}{about}: {counts or 'no known vulnerabilities'}")
    click.echo(f"vulnerability database of {answer['database_updated_at']}, scanned on {answer['node_id']}")
    for text in (*answer["objections"], *(f"warning: {text}" for text in answer["warnings"])):
        click.echo(text, err=True)
