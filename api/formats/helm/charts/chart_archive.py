"""Unpacks a Helm chart archive into the metadata, values and templates that rendering needs.

https://helm.sh/docs/topics/charts/
"""

import gzip
import io
import tarfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import yaml
from msgspec import Struct

from api.formats import go_yaml
from api.formats.helm.charts.model import ChartError
from api.formats.helm.charts.versions import is_version
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from runtime.tar_header_limits import SizeLimitedTarInfo

MAX_BYTES = 64 * 1024 * 1024
"""The maximum unpacked size of a chart. The largest public charts have a few MiB."""
MAX_SUBCHART_LEVELS = 20
_VALUES_PER_FILE = 20
_CHUNK_BYTES = 1024 * 1024
Values = dict[str, Any]


class Chart(Struct, frozen=True, kw_only=True):
    """A chart with its subcharts.

    Attributes:
        metadata: the contents of Chart.yaml.
        templates: the templates, keyed by path within the chart, such as ``templates/web.yaml``.
        files: all other files, including Chart.yaml.
        schema: the contents of values.schema.json, or None.
    """

    metadata: Mapping[str, Any]
    values: Values
    templates: Mapping[str, str]
    files: Mapping[str, bytes]
    subcharts: tuple[Chart, ...] = ()
    schema: bytes | None = None

    @property
    def name(self) -> str:
        return str(self.metadata["name"])

    @property
    def version(self) -> str:
        return str(self.metadata.get("version", ""))

    @property
    def dependencies(self) -> Sequence[Mapping[str, Any]]:
        """The subcharts that Chart.yaml lists."""
        return self.metadata.get("dependencies") or ()

    def read_text(self, name: str) -> str:
        """Return the file `name`; "" if there is none."""
        return self.files.get(name, b"").decode(errors="replace")

    def lint(self) -> Iterator[tuple[str, str]]:
        """Lint the chart, yielding (severity, message) pairs. The severity is ERROR or WARNING."""
        if self.metadata.get("apiVersion") not in ("v1", "v2"):
            yield "ERROR", "Chart.yaml: apiVersion: expected v1 or v2"
        if not is_version(self.version):
            yield "ERROR", f"Chart.yaml: version: expected a version such as 1.2.3, got {self.version!r}"
        if not self.templates and not self.subcharts:
            yield "WARNING", "templates/: expected at least one file"

    @property
    def is_library(self) -> bool:
        return self.metadata.get("type") == "library"


class _UnpackLimits:
    """The size limits that a chart shares with all its subcharts while it is unpacked."""

    def __init__(self) -> None:
        self.archives = ExpansionBudget("packed subcharts", max_bytes=MAX_BYTES)
        self.documents = ExpansionBudget("aliases and subcharts")


def read_archive(data: bytes) -> Chart:
    """Return the chart in a ``.tgz``. Raises ChartError."""
    return _read_archive_within_limits(data, _UnpackLimits(), 0)


def _read_archive_within_limits(data: bytes, limits: _UnpackLimits, level: int) -> Chart:
    files = extract_files(data, limits.archives)
    roots = {name.partition("/")[0] for name in files}
    if len(roots) != 1:
        raise ChartError("expected a .tgz with one folder, the chart's")
    prefix = f"{roots.pop()}/"
    return _make_chart_within_limits(
        {name.removeprefix(prefix): content for name, content in files.items()}, limits, level
    )


def extract_files(data: bytes, allowance: ExpansionBudget | None = None) -> dict[str, bytes]:
    """Return the files of a ``.tgz``, keyed by path. Raises ChartError, also if a path leads outside the chart."""
    files: dict[str, bytes] = {}
    allowance = allowance or _UnpackLimits().archives
    try:
        with tarfile.open(fileobj=_decompress(data, allowance), mode="r:", tarinfo=SizeLimitedTarInfo) as tar:
            for entry in tar:
                # The holes of a sparse file are not in the archive.
                allowance.spend(size=entry.size if entry.issparse() else 0, values=_VALUES_PER_FILE)
                if not entry.isfile():
                    continue
                if entry.name.startswith("/") or ".." in entry.name.split("/"):
                    raise ChartError(f"the chart has a file outside of its folder: {entry.name!r}")
                content = tar.extractfile(entry)
                if content is not None:
                    files[entry.name.removeprefix("./")] = content.read()
    except TooLarge as error:
        raise ChartError(f"the chart has {error}") from None
    except (tarfile.TarError, EOFError, OSError, zlib.error) as error:
        raise ChartError(f"expected a chart as .tgz: {error}") from None
    return files


def _decompress(data: bytes, allowance: ExpansionBudget) -> io.BytesIO:
    plain = io.BytesIO()
    with gzip.GzipFile(fileobj=io.BytesIO(data)) as packed:
        while piece := packed.read(_CHUNK_BYTES):
            allowance.spend(size=len(piece))
            plain.write(piece)
    plain.seek(0)
    return plain


def parse_yaml(text: str | bytes, name: str, allowance: ExpansionBudget | None = None) -> Any:
    """Return the YAML document in `text`. Raises ChartError."""
    try:
        return go_yaml.load(text, allowance)
    except (yaml.YAMLError, ValueError) as error:
        raise ChartError(f"{name}: {error}") from None


def make_chart(files: Mapping[str, bytes]) -> Chart:
    """Build a chart from `files`, which are keyed by their paths within the chart. Raises ChartError."""
    return _make_chart_within_limits(files, _UnpackLimits(), 0)


def _make_chart_within_limits(files: Mapping[str, bytes], limits: _UnpackLimits, level: int) -> Chart:
    if level > MAX_SUBCHART_LEVELS:
        raise ChartError(f"subcharts are nested more than the limit of {MAX_SUBCHART_LEVELS} levels deep")
    if "Chart.yaml" not in files:
        raise ChartError("expected a chart with Chart.yaml")
    metadata = parse_yaml(files["Chart.yaml"], "Chart.yaml", limits.documents)
    if not isinstance(metadata, dict) or not metadata.get("name"):
        raise ChartError("Chart.yaml: expected a name")
    if "dependencies" not in metadata and "requirements.yaml" in files:  # Charts for Helm 2.
        listed = parse_yaml(files["requirements.yaml"], "requirements.yaml", limits.documents)
        metadata = {**metadata, **(listed if isinstance(listed, dict) else {})}
    packed: dict[str, dict[str, bytes]] = {}
    subcharts: list[Chart] = []
    templates: dict[str, str] = {}
    others: dict[str, bytes] = {}
    for path, content in files.items():
        first, _, rest = path.partition("/")
        if first == "charts" and "/" in rest:
            name, _, inner = rest.partition("/")
            packed.setdefault(name, {})[inner] = content
        elif first == "charts":
            if rest.endswith(".tgz"):
                subcharts.append(_read_archive_within_limits(content, limits, level + 1))
        elif first == "templates":
            templates[path] = content.decode(errors="replace")
        else:
            others[path] = content
    subcharts += [
        _make_chart_within_limits(inner, limits, level + 1)
        for name, inner in sorted(packed.items())
        if "Chart.yaml" in inner
    ]
    return Chart(
        metadata=metadata,
        values=parse_yaml(files.get("values.yaml", b""), "values.yaml", limits.documents) or {},
        templates=templates,
        files=others,
        subcharts=tuple(subcharts),
        schema=files.get("values.schema.json"),
    )
