"""Finds the files of a stack in its folder, and deploys them as the command for their format does."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from api.formats.compose.loader.errors import ComposeError
from api.formats.compose.loader.loading import FILE_NAMES, read_project_variables
from consensus.model.expansion import get_allowance
from hivemind.deploying.compose_files import find_files_in
from hivemind.deploying.conflict_choices import ConflictChoices, make_deploy_command
from hivemind.deploying.errors import DeployError, InvalidInput
from hivemind.deploying.manifests import MANIFEST_ENDINGS, limit_files, read_documents
from hivemind.deploying.project import PendingDeploy, deploy_project
from hivemind.deploying.project_files import read_project
from hivemind.deploying.sops import KEY_VARIABLE, Keyring
from hivemind.from_checkout.paths import Checkout
from hivemind.terminal.remarks import warn
from hivemind.watching.changes import show_changes
from hivemind.watching.connection import OutputConnection
from hivemind.watching.events import print_event
from hivemind.watching.outcome import Watch, add_deferred
from runtime.pipelines.stack_order import HIDE, READ, WAITS, StackOrder

READY_S = 600.0
"""How long replicas and hooks may take. Rollouts have the deadlines of their strategies, and may wait for a user."""
_VARIABLE = re.compile(r"\$\{(\w+)\}")
_SERVICES = re.compile(rb"""^["']?(services|include)["']?\s*:""", re.MULTILINE)


def deploy_files(connection: OutputConnection, order: StackOrder) -> None:
    """Deploy the stack, and wait until it is healthy. Raises DeployError, ClientError and OSError."""
    checkout = Checkout(Path(order.checkout))
    folder = checkout.root / order.config.locate(".")
    try:
        _deploy_folder(connection, order, checkout, folder)
    finally:
        for path in checkout.list_used(folder):
            click.echo(READ + path)


def _deploy_folder(connection: OutputConnection, order: StackOrder, checkout: Checkout, folder: Path) -> None:
    config = order.config
    checkout.require("path", folder)
    if not folder.is_dir():
        raise InvalidInput(f"path: the repository has no directory {config.path!r}")
    os.chdir(folder)
    files = [checkout.root / config.locate(name) for name in config.files]
    for i, file in enumerate(files):
        checkout.require(f"files[{i}]", file)
        if not file.exists():
            raise InvalidInput(f"files[{i}]: the repository has no {config.locate(config.files[i])!r}")
    kind = detect_format(checkout, folder, files) if config.format == "auto" else config.format
    if config.format == "auto" and order.last_format not in (None, kind):
        raise InvalidInput(
            f"the stack was deployed as {order.last_format}, and its folder now looks like {kind}, which would delete"
            f" its services: bring the files back, or confirm with `hivemind stack deploy {order.stack} --type {kind}`"
        )
    match kind:
        case "compose":
            pending = _deploy_project(
                connection, order, checkout, files or _find_compose_files(checkout, folder, order)
            )
        case "helm":
            pending = PendingDeploy(_deploy_chart(connection, order, folder, files))
        case _:
            pending = _deploy_manifests(connection, order, checkout, files or _list_manifests(folder))
    show_changes(connection, {**pending.answer, "objects": add_deferred(pending.answer)})
    click.echo(WAITS)
    Watch(connection, order.stack, READY_S, is_attended=False).conclude(pending)


def detect_format(checkout: Checkout, folder: Path, files: Sequence[Path]) -> str:
    """Return the format of `files`, or else of the folder. Raises InvalidInput and OSError."""
    if not files and (find_files_in(folder) or "COMPOSE_FILE" in _read_env(checkout, folder, {})):
        return "compose"
    if (folder / "Chart.yaml").exists():
        return "helm"
    if files:
        return "compose" if files[0].is_file() and _SERVICES.search(checkout.read(files[0])) else "kubernetes"
    if _list_manifests(folder):
        return "kubernetes"
    raise InvalidInput(f"{folder}: expected {FILE_NAMES[0]}, Chart.yaml or manifests in this folder")


def _list_manifests(folder: Path) -> list[Path]:
    """Hidden files are settings of other tools, such as .gitlab-ci.yml."""
    return sorted(path for path in folder.iterdir() if path.suffix in MANIFEST_ENDINGS and path.name[0] != ".")


def _read_env(checkout: Checkout, folder: Path, variables: Mapping[str, str]) -> dict[str, str]:
    try:
        return {**read_project_variables(folder, None, checkout.read, variables), **variables}
    except ComposeError as error:
        raise InvalidInput(str(error)) from None


def _find_compose_files(checkout: Checkout, folder: Path, order: StackOrder) -> list[Path]:
    """Unlike a command, this never looks further up: the project there is a neighbour."""
    variables = _read_env(checkout, folder, order.variables)
    if given := variables.get("COMPOSE_FILE"):
        return [folder / part for part in given.split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")]
    if not (found := find_files_in(folder)):
        raise InvalidInput(f"{folder}: expected {FILE_NAMES[0]} in this folder")
    return found


def _make_keyring(order: StackOrder) -> Keyring:
    def hide(value: str) -> None:
        for line in value.splitlines():
            click.echo(HIDE + line)

    advice = f"store the key as a secret, and give --secret-variable {KEY_VARIABLE}=SECRET"
    return Keyring(lambda: order.age_keys, advice, hide)


def _deploy_project(
    connection: OutputConnection, order: StackOrder, checkout: Checkout, files: Sequence[Path]
) -> PendingDeploy:
    project, source = read_project(
        order.stack,
        [Path(os.path.normpath(file)) for file in files],
        order.config.profiles,
        (),
        connection,
        report=print_event,
        # Without it, `${PWD}/data` would be the directory /data of a node.
        environment={"PWD": os.getcwd(), **order.variables},
        read_file=checkout.read,
        keyring=_make_keyring(order),
        check=checkout.check_project,
    )
    command = make_deploy_command(order.stack, order.config.files, order.config.profiles)
    return deploy_project(connection, project, source, ConflictChoices(command), print_event, prune=True)


def _deploy_manifests(
    connection: OutputConnection, order: StackOrder, checkout: Checkout, files: Sequence[Path]
) -> PendingDeploy:
    for file in files:
        checkout.require(str(file), file)
    with limit_files():
        objects = [fill_in(document, order.variables) for file in files for document in read_documents(str(file))]

    def send(stage: str) -> dict[str, Any]:
        body = {"objects": objects, "namespace": order.stack, "stage": stage}
        return dict(connection.ask(lambda client: client.post("/manifests", body)))

    answer = send("first")
    for warning in answer["warnings"]:
        warn(warning)
    return PendingDeploy(answer, partial(send, "last"))


def _deploy_chart(
    connection: OutputConnection, order: StackOrder, folder: Path, files: Sequence[Path]
) -> dict[str, Any]:
    from api.formats.helm.charts.model import overlay_values
    from hivemind.deploying.charts import describe_decrypted, install_or_upgrade, load_values, make_source
    from hivemind.watching.release_progress import follow

    values: dict[str, Any] = {}
    keyring = _make_keyring(order)
    for file in files:
        with limit_files():
            values = overlay_values(values, fill_in(load_values(str(file), keyring), order.variables))
    body = {**make_source(str(folder), {}), "values": values, "timeout": READY_S, "detach": True}
    answer = install_or_upgrade(connection, order.stack, body | describe_decrypted(keyring), print_event)
    for warning in answer["warnings"]:
        warn(warning)
    if not answer["status"].startswith("pending"):
        return answer
    release = follow(connection, order.stack, exits=False)
    if release is None or release["message"]:
        raise DeployError("the release was deleted meanwhile" if release is None else release["message"])
    return {**answer, "objects": release["apps"]}


def fill_in(value: Any, variables: Mapping[str, str]) -> Any:
    """Return a parsed document with ``${NAME}`` replaced in its texts. Other names stay, for scripts in containers."""
    match value:
        case str():
            return _VARIABLE.sub(lambda found: get_allowance().spend_text(variables.get(found[1], found[0])), value)
        case dict():
            return {key: fill_in(item, variables) for key, item in value.items()}
        case list():
            return [fill_in(item, variables) for item in value]
    return value
