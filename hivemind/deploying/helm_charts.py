"""Read a Helm chart and its values, and install or upgrade a release."""

import base64
from itertools import chain
from pathlib import Path
from typing import Any

lazy import yaml

from api.formats.helm.charts.model import ChartError
from api.formats.text_files import decode_file
from hivemind.client.address import path_part
from hivemind.deploying.connection import Connection
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.events import Report, ignore_event
from hivemind.deploying.input_files import URL_PREFIXES, download, read
from hivemind.deploying.sops import SopsKeyring
lazy from api.formats import go_yaml
lazy from api.formats.helm.charts.folder import pack_folder
lazy from consensus.encoding.expansion_limits import TooLarge
lazy from hivemind.client import ApiError
lazy from hivemind.deploying.older_node_fallbacks import drop_decrypted_field_if_rejected


def send_helm_request(
    connection: Connection,
    method: str,
    path: str,
    body: dict[str, Any] | None = None,
    *,
    report: Report = ignore_event,
    **query: Any,
) -> dict[str, Any]:
    """Send a request and return the response data. Raises ClientError.

    If an older node rejects the list of decrypted values in `body`, the request is retried without it, and `report`
    gets a warning.
    """
    try:
        return dict(connection.ask(lambda client: client.request(method, path, body=body, params=query)).data)
    except ApiError as error:
        if (plain := drop_decrypted_field_if_rejected(body or {}, error, report)) is None:
            raise
    return send_helm_request(connection, method, path, plain, **query)


def make_chart_request_fields(chart: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the request fields that identify a chart. A local file or folder is included as an archive.

    Raises InvalidInput.
    """
    names = ("version", "devel", "repo", "username", "password")
    body = {"chart": chart, **{name: options[name] for name in names if options.get(name)}}
    path = Path(chart)
    if "repo" not in body and path.exists():
        body["archive"] = base64.b64encode(pack_chart(path)).decode()
    elif chart.startswith((".", "/")):
        raise InvalidInput(f"CHART: there is no file or folder {chart}")
    return body


def pack_chart(path: Path) -> bytes:
    """Return a local chart file or folder as .tgz data. Raises InvalidInput."""
    try:
        return path.read_bytes() if path.is_file() else pack_folder(path)
    except (ChartError, OSError, ValueError) as error:
        raise InvalidInput(f"CHART: {path}: {error}") from None


def load_values(file: str, keyring: SopsKeyring | None = None) -> dict[str, Any]:
    """Load a Helm values file from a path or URL, parsing it as Helm does."""
    try:
        data = download(file, "--values") if file.startswith(URL_PREFIXES) else read(Path(file))
        values = go_yaml.load(decode_file((keyring or SopsKeyring.from_environment()).open(Path(file), data))) or {}
    except OSError as error:
        raise InvalidInput(f"--values: {file}: {error.strerror}") from error
    except TooLarge as error:
        raise InvalidInput(f"--values: {file}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        raise InvalidInput(f"--values: {file} is not YAML: {error}") from None
    if not isinstance(values, dict):
        raise InvalidInput(f"--values: {file}: expected a mapping")
    return values


def make_decrypted_values_field(keyring: SopsKeyring) -> dict[str, Any]:
    """Return the request field that lists the values decrypted by `load_values`, or an empty dict."""

    def list_texts(value: Any, name: str) -> list[tuple[str, str]]:
        if isinstance(value, dict):
            return [pair for key, item in value.items() for pair in list_texts(item, key)]
        if isinstance(value, list):
            return [pair for item in value for pair in list_texts(item, name)]
        return [(name, value)] if isinstance(value, str) else []

    found = []
    for key, text in chain.from_iterable(keyring.decrypted.values()):
        # An empty key means that the file was encrypted as a whole.
        found += [(key, text)] if key else list_texts(go_yaml.load(text), "")
    # Templates often trim the final newline of a block scalar.
    return {"decrypted": [{"name": key, "value": text.strip()} for key, text in found]} if found else {}


def install_or_upgrade(connection: Connection, name: str, body: dict[str, Any], report: Report) -> dict[str, Any]:
    """Start installing or upgrading the release `name` with the chart and values in `body`.

    Return the response.
    """
    if find_release(connection, name) is None:
        return send_helm_request(
            connection,
            "POST",
            "/helm/releases",
            {"name": name, "namespace": connection.namespace, **body},
            report=report,
        )
    return send_helm_request(
        connection,
        "PUT",
        make_release_api_path(name),
        {**body, "reset_values": True},
        report=report,
        namespace=connection.namespace,
    )


def find_release(connection: Connection, name: str) -> dict[str, Any] | None:
    try:
        return fetch_release(connection, name)
    except ApiError as error:
        if error.status != 404:
            raise
        return None


def fetch_release(connection: Connection, name: str, **query: Any) -> dict[str, Any]:
    return send_helm_request(connection, "GET", make_release_api_path(name), namespace=connection.namespace, **query)


def make_release_api_path(name: str) -> str:
    return f"/helm/releases/{path_part(name)}"
