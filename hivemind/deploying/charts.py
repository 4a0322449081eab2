"""Reads a Helm chart and its values, and installs or upgrades a release."""

from __future__ import annotations

import base64
from itertools import chain
from pathlib import Path
from typing import Any

from api.formats.helm.charts.model import ChartError
from api.formats.text_files import decode_file
from hivemind.client.address import path_part
from hivemind.deploying.connection import Connection
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.events import Report, ignore
from hivemind.deploying.input_files import URLS, download, read
from hivemind.deploying.sops import Keyring


def send(
    connection: Connection,
    method: str,
    path: str,
    body: dict[str, Any] | None = None,
    *,
    report: Report = ignore,
    **query: Any,
) -> dict[str, Any]:
    """Return the response to a request. `report` is needed if `body` has decrypted values. Raises ClientError."""
    from hivemind.client import ApiError
    from hivemind.deploying.older_nodes import drop_decrypted

    try:
        return dict(connection.ask(lambda client: client.request(method, path, body=body, params=query)).data)
    except ApiError as error:
        if (plain := drop_decrypted(body or {}, error, report)) is None:
            raise
    return send(connection, method, path, plain, **query)


def make_source(chart: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the body that names the chart, or has it if it is a file or a folder. Raises InvalidInput."""
    names = ("version", "devel", "repo", "username", "password")
    body = {"chart": chart, **{name: options[name] for name in names if options.get(name)}}
    path = Path(chart)
    if "repo" not in body and path.exists():
        body["archive"] = base64.b64encode(pack_chart(path)).decode()
    elif chart.startswith((".", "/")):
        raise InvalidInput(f"CHART: there is no file or folder {chart}")
    return body


def pack_chart(path: Path) -> bytes:
    """Return the chart in a file or a folder as .tgz. Raises InvalidInput."""
    from api.formats.helm.charts.folder import pack_folder

    try:
        return path.read_bytes() if path.is_file() else pack_folder(path)
    except (ChartError, OSError, ValueError) as error:
        raise InvalidInput(f"CHART: {path}: {error}") from None


def load_values(file: str, keyring: Keyring | None = None) -> dict[str, Any]:
    """Return the values in a file or at a URL, as Helm reads them."""
    import yaml

    from api.formats import go_yaml
    from consensus.model.expansion import TooLarge

    try:
        data = download(file, "--values") if file.startswith(URLS) else read(Path(file))
        values = go_yaml.load(decode_file((keyring or Keyring.from_environment()).open(Path(file), data))) or {}
    except OSError as error:
        raise InvalidInput(f"--values: {file}: {error.strerror}") from error
    except TooLarge as error:
        raise InvalidInput(f"--values: {file}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        raise InvalidInput(f"--values: {file} is not YAML: {error}") from None
    if not isinstance(values, dict):
        raise InvalidInput(f"--values: {file}: expected a mapping")
    return values


def describe_decrypted(keyring: Keyring) -> dict[str, Any]:
    """Return the field of a request that lists the values which `load_values` has decrypted; nothing without any."""
    from api.formats import go_yaml

    def list_texts(value: Any, name: str) -> list[tuple[str, str]]:
        if isinstance(value, dict):
            return [pair for key, item in value.items() for pair in list_texts(item, key)]
        if isinstance(value, list):
            return [pair for item in value for pair in list_texts(item, name)]
        return [(name, value)] if isinstance(value, str) else []

    found = []
    for key, text in chain.from_iterable(keyring.decrypted.values()):
        # Without a key, the file was encrypted as a whole.
        found += [(key, text)] if key else list_texts(go_yaml.load(text), "")
    # Templates often trim the final newline of a block scalar.
    return {"decrypted": [{"name": key, "value": text.strip()} for key, text in found]} if found else {}


def install_or_upgrade(connection: Connection, name: str, body: dict[str, Any], report: Report) -> dict[str, Any]:
    """Begin to bring release `name` to the chart and the values in `body`, and return the answer."""
    if find_release(connection, name) is None:
        return send(
            connection,
            "POST",
            "/helm/releases",
            {"name": name, "namespace": connection.namespace, **body},
            report=report,
        )
    return send(
        connection,
        "PUT",
        make_release_path(name),
        {**body, "reset_values": True},
        report=report,
        namespace=connection.namespace,
    )


def find_release(connection: Connection, name: str) -> dict[str, Any] | None:
    from hivemind.client import ApiError

    try:
        return fetch_release(connection, name)
    except ApiError as error:
        if error.status != 404:
            raise
        return None


def fetch_release(connection: Connection, name: str, **query: Any) -> dict[str, Any]:
    return send(connection, "GET", make_release_path(name), namespace=connection.namespace, **query)


def make_release_path(name: str) -> str:
    return f"/helm/releases/{path_part(name)}"
