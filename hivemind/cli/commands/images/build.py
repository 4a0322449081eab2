"""The ``hivemind image build`` command, which builds an image from a Dockerfile on a node."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any
lazy import os

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.deploying.build_context import read_build_context
lazy from hivemind.deploying.image_build import run_build
lazy from hivemind.progress.events import print_event


def _parse_name_value_pairs(
    _context: click.Context, _parameter: click.Parameter, values: Sequence[str]
) -> dict[str, str | None]:
    """Parse ``NAME=VALUE`` arguments. A bare NAME takes its value from the environment."""
    pairs = (value.partition("=") for value in values)
    return {name: value if equals else os.environ.get(name) for name, equals, value in pairs}


def _add_ignored_docker_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Accept and ignore the `docker build` flags whose behaviour is fixed here.

    All steps are always printed, and the image is always stored in the cluster.
    """
    for flag in ("--rm", "--force-rm", "--load", "--push"):
        command = click.option(flag, is_flag=True, hidden=True, expose_value=False)(command)
    return click.option("--progress", hidden=True, expose_value=False)(command)


@click.command()
@click.argument("path", type=click.Path(path_type=Path, exists=True, file_okay=False), default=".")
@click.option(
    "--tag", "-t", "tags", multiple=True, required=True, help="Name of the image, such as web:1 (repeatable)."
)
@click.option("--file", "-f", "dockerfile", type=click.Path(path_type=Path), help="Dockerfile (default: that in PATH).")
@click.option(
    "--build-arg",
    "args",
    multiple=True,
    callback=_parse_name_value_pairs,
    metavar="NAME=VALUE",
    help="Argument (repeatable).",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    callback=_parse_name_value_pairs,
    metavar="NAME=VALUE",
    help="Label (repeatable).",
)
@click.option("--target", default="", help="Stage to build (default: the last).")
@click.option(
    "--platform", "platforms", multiple=True, help="One platform, such as linux/arm64 (default: what most nodes run)."
)
@click.option("--no-cache", is_flag=True, help="Run all steps again.")
@click.option("--pull", is_flag=True, help="Ask the registries for newer base images.")
@click.option("--quiet", "-q", is_flag=True, help="Print only the digest.")
@_add_ignored_docker_flags
@pass_session
def build(
    session: Session,
    path: Path,
    tags: Sequence[str],
    dockerfile: Path | None,
    args: dict[str, str | None],
    labels: dict[str, str | None],
    platforms: Sequence[str],
    quiet: bool,
    **options: Any,
) -> None:
    """Build an image from the Dockerfile in PATH on a node. All nodes can then run it."""
    given = None if dockerfile is None else str(dockerfile.absolute())
    wanted = {"args": args, "labels": {name: value or "" for name, value in labels.items()}, **options}
    wanted["platform"] = ",".join(dict.fromkeys(platforms))
    report = (lambda event: None) if quiet else print_event
    digest = session.run(partial(run_build, read_build_context(path.absolute(), given), tags, wanted, report))
    if quiet:
        click.echo(digest)
    else:
        print_in_output_format(session.output, {"image": ", ".join(tags), "digest": digest})
