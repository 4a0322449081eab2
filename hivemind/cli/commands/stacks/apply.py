"""``hivemind apply`` and ``hivemind delete``: Kubernetes manifests."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from api.formats.text_files import decode_file
from hivemind.cli.commands.stacks.stack import show_changes, wait_for
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.seconds import Seconds
from hivemind.cli.inputs.spec_file import URLS, download, read

MANIFEST_ENDINGS = (".yaml", ".yml", ".json")


_FILES = click.option(
    "--file",
    "-f",
    "files",
    multiple=True,
    required=True,
    type=click.Path(allow_dash=True),
    help="File or URL with manifests, directory of files, or - for standard input (repeatable).",
)


@click.command()
@_FILES
@click.option(
    "--dry-run",
    type=click.Choice(["none", "client", "server"]),
    default="none",
    flag_value="server",
    is_flag=False,
    callback=lambda context, parameter, value: value != "none",
    help="Show the changes without making them.",
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the replicas.")
@click.option("--timeout", type=Seconds(), default=300.0, show_default=True, help="Seconds to wait for each app.")
@pass_session
def apply(session: Session, files: Sequence[str], dry_run: bool, detach: bool, timeout: float) -> None:
    """Create or update what Kubernetes manifests describe."""
    objects = [document for file in files for document in read_documents(file)]
    body = {"objects": objects, "dry_run": dry_run}
    if session.namespace is not None:
        body["namespace"] = session.namespace
    answer = session.ask(lambda client: client.post("/manifests", body))
    for warning in answer["warnings"]:
        click.echo(f"warning: {warning}", err=True)
    if not (detach or dry_run):
        own = replace(session, namespace=answer["namespace"])
        for change in answer["objects"]:
            wait_for(own, change, timeout)
    show_changes(session, answer)


@click.command()
@_FILES
@click.option("--volumes", is_flag=True, help="Delete the volumes, too, with their data.")
@pass_session
def delete(session: Session, files: Sequence[str], volumes: bool) -> None:
    """Delete what Kubernetes manifests describe. Volumes stay, unless --volumes is given."""
    body: dict[str, Any] = {"objects": [each for file in files for each in read_documents(file)], "volumes": volumes}
    if session.namespace is not None:
        body["namespace"] = session.namespace
    answer = session.ask(lambda client: client.post("/manifests/delete", body))
    if not answer["objects"]:
        click.echo(f"nothing to delete in namespace {answer['namespace']!r}", err=True)
    show_changes(session, answer)


def read_documents(given: str) -> Iterator[Any]:
    """Yield the YAML documents in a file or at a URL, or in the files of a directory by name.

    Raises click.UsageError.
    """
    file = Path(given)
    if file.is_dir():
        for each in sorted(file.iterdir()):
            if each.suffix in MANIFEST_ENDINGS:
                yield from read_documents(str(each))
        return
    if file.name.lower() in ("kustomization", "kustomization.yaml", "kustomization.yml"):
        raise click.UsageError(f"{file} is for kustomize: `kubectl kustomize {file.parent} | hivemind apply -f -`")
    import yaml

    from api.formats import go_yaml
    from consensus.encoding import bounded_yaml
    from consensus.model.expansion import TooLarge

    try:
        data = download(given, "--file") if given.startswith(URLS) else read(file)
        text = decode_file(data)
        bounded_yaml.check_spaces(text)
        documents = list(go_yaml.load_all(text))
    except OSError as error:
        raise click.UsageError(f"{given}: {error.strerror}") from error
    except (TooLarge, bounded_yaml.MisleadingSpace) as error:
        raise click.UsageError(f"{given}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        raise click.UsageError(f"{given} is neither YAML nor JSON: {error}") from None
    for number, document in enumerate(documents, start=1):
        if document is not None and not isinstance(document, dict):
            raise click.UsageError(f"{given}, document {number}: expected a mapping with `kind`")
        if document is not None:
            _check_kind(document, given)
            yield document


def _check_kind(document: dict[str, Any], file: str) -> None:
    """Check that the file is a compose file. Raises click.UsageError for files of other commands."""
    for key, kind, command in (
        ("services", "a compose file", "stack deploy"),
        ("image", "the file of an app", "deploy"),
    ):
        if key in document and "kind" not in document:
            raise click.UsageError(f"{file} is {kind}: `hivemind {command} -f {file}`")
