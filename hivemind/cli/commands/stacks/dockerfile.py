"""The ``hivemind stack dockerfile`` command, which prints or saves a project's generated Dockerfile."""

from pathlib import Path

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.deploying.compose_files import resolve_stack_name
from hivemind.deploying.generated_project import generate_compose_project
from hivemind.deploying.stack_inputs import fetch_stack_variables
from hivemind.terminal.notes_and_exit_codes import print_note, warn
lazy from api.formats.compose.loader.built_images import is_php_site
lazy from api.formats.compose.loader.loading import find_compose_files
lazy from api.formats.detection.recipe import choose_dockerignore
lazy from api.formats.text_files import decode_file


@click.command()
@click.argument("name", required=False)
@click.option("--save", is_flag=True, help="Write it to this directory, and extend .dockerignore.")
@pass_session
def dockerfile(session: Session, name: str | None, save: bool) -> None:
    """Print the Dockerfile that a deploy generates for this directory.

    It has the cluster's base images, and follows the build settings and variables of the stack NAME.
    """
    stack = resolve_stack_name(name or session.flagged_namespace or ".")
    inputs = fetch_stack_variables(session, stack)
    generated = generate_compose_project(stack, Path.cwd(), Path.read_bytes, inputs, {})
    if not generated.recipe.dockerfile:
        raise click.ClickException(f"this directory has its own {generated.recipe.summary}, so none is generated")
    if not (name or session.flagged_namespace):
        print_note(f"This is for the stack {stack}. For another, run `hivemind stack dockerfile NAME`.")
    for warning in generated.warnings:
        warn(warning)
    method = inputs.build.build_method
    if found := [] if method else find_compose_files(Path.cwd()):
        warn(f"deploys use {found[0].name} instead, unless they have --type dockerfile")
    if not save:
        click.echo(generated.recipe.dockerfile, nl=False)
        return
    ignore = Path(".dockerignore")
    try:
        own = decode_file(ignore.read_bytes()).splitlines() if ignore.exists() else []
        # Write .dockerignore first, so that the Dockerfile never exists without it.
        ignore.write_bytes("\n".join([*own, choose_dockerignore(generated.recipe.dockerfile)]).encode())
        Path("Dockerfile").write_bytes(generated.recipe.dockerfile.encode())
    except ValueError as error:
        raise click.ClickException(f"{ignore}: {error}") from None
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}") from None
    if is_php_site(generated.compose):
        warn(
            "keep the Dockerfile's first line: without it, each deploy or restart deletes the files that the site"
            " writes outside its volumes. Deploys no longer check whether a mount hides changed code or access rules"
        )
    use = f" Deploys use them after `hivemind set web -n {stack} --build-method dockerfile`."
    print_note(f"Saved Dockerfile and .dockerignore.{use if found or method else ' Deploys now use them.'}")
