"""The ``hivemind certificate`` commands, which upload, inspect, renew and delete TLS certificates."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.inputs.secret_and_config_input import DATA_FILE
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_list_command, add_request, run_for_each_name
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.commands.network.certificate_files import describe_certificate, read_as_unencrypted_pem
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {
    "NAME": "name",
    "DOMAINS": "domains",
    "SOURCE": "source",
    "STATUS": "status",
    "EXPIRES": "expires_at",
    "REASON": "reason",
}
_FIRST = dict.fromkeys(("name", "subject", "domains", "issuer", "valid_from", "expires_at"))
_PATH = "/certificates"
_certificate = click.argument("certificate", type=DATA_FILE)
_key = click.argument("key", type=DATA_FILE, required=False)


@click.group()
def certificate() -> None:
    """Manage TLS certificates for domains.

    \b
    hivemind certificate add shop fullchain.pem privkey.pem

    Domains without an uploaded certificate get one through ACME (Let's Encrypt).
    """


add_list_command(certificate, _PATH, "certificates", _COLUMNS, "List certificates.")


@certificate.command()
@click.argument("name", **MULTIPLE_NAMES)
@click.option("--pem", is_flag=True, help="Print only the certificate chain, in PEM.")
@pass_session_with_name_output
def info(session: Session, name: Sequence[str], pem: bool) -> None:
    """Show a certificate's subject, domains, issuer and dates."""

    async def work(client: AsyncRequests, name: str) -> Any:
        answer = await client.get(f"{_PATH}/{path_part(name)}")
        if session.output != "table" or pem:
            return answer
        chain = answer.pop("chain")
        if not chain:
            return answer
        return {**_FIRST, **answer, **describe_certificate(chain)}

    if not pem:
        run_for_each_name(session, name, work)
        return

    async def chains(client: AsyncRequests) -> list[str]:
        return [(await work(client, each))["chain"] for each in name]

    click.echo("".join(session.ask(chains)), nl=False)


def _read_certificate_files(certificate: Path, key: Path | None) -> dict[str, Any]:
    files = {"certificate": certificate} if key is None else {"certificate": certificate, "key": key}
    return {name: read_as_unencrypted_pem(file) for name, file in files.items()}


@certificate.command()
@click.argument("name")
@_certificate
@_key
@pass_session
def add(session: Session, name: str, certificate: Path, key: Path | None) -> None:
    """Upload a certificate.

    CERTIFICATE includes the intermediate certificates. KEY is the private key, unless it is in the same file. The
    formats are PEM, DER and PKCS #12 (`.pfx`); a passphrase is prompted for.
    """
    body = {"name": name, **_read_certificate_files(certificate, key)}
    print_in_output_format(session.output, session.ask(lambda client: client.post(_PATH, body)))


@certificate.command()
@click.argument("name")
@_certificate
@_key
@pass_session
def update(session: Session, name: str, certificate: Path, key: Path | None) -> None:
    """Replace an uploaded certificate, with immediate effect."""
    body = _read_certificate_files(certificate, key)
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"{_PATH}/{path_part(name)}", body)))


add_request(certificate, "renew", "POST", _PATH + "/{name}/renew", "Renew a certificate now, or retry after a failure.")
add_request(certificate, "rm", "DELETE", _PATH + "/{name}", "Delete a certificate that no route uses.")
