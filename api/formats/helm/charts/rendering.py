"""Renders a Helm chart with the template engine `gotpl`, as ``helm template`` does.

Pure, except for the random template functions.

https://helm.sh/docs/chart_template_guide/builtin_objects/
"""

import base64
import fnmatch
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gotpl.errors import TemplateError
from gotpl.exts.helm import HelmTemplateEngine
from msgspec import Struct

from api.formats import go_yaml
from api.formats.helm.charts.chart_archive import Chart, Values, parse_yaml
from api.formats.helm.charts.model import ChartError
from api.formats.helm.charts.template_functions import FUNCTIONS
from api.formats.helm.charts.values import resolve_subcharts_and_values
from api.formats.helm.charts.values_schema import validate_values

KUBERNETES_VERSION = "1.34"
"""The Kubernetes version that charts see. Recent public charts reject old versions."""
_API_VERSIONS = (
    "v1", "apps/v1", "batch/v1", "autoscaling/v1", "autoscaling/v2", "networking.k8s.io/v1", "policy/v1",
    "rbac.authorization.k8s.io/v1", "storage.k8s.io/v1", "apiextensions.k8s.io/v1", "admissionregistration.k8s.io/v1",
)  # fmt: skip
_NOTES = "templates/NOTES.txt"
_NOT_FOR_TEMPLATES = ("Chart.yaml", "values.yaml", "values.schema.json")
Lookup = Callable[[str, str, str, str], Any]


class Release(Struct, frozen=True, kw_only=True):
    """What templates see as `.Release`."""

    name: str
    namespace: str
    revision: int = 1
    is_upgrade: bool = False


class RenderResult(Struct, frozen=True, kw_only=True):
    """The result of rendering: the objects in file order, each object's template, and the notes for the user."""

    objects: list[dict[str, Any]]
    sources: list[str]
    notes: str


class Files(dict[str, bytes]):
    """The template object `.Files`, which holds a chart's non-template files."""

    def __gotemplate_lookup__(self, name: str) -> object:
        """Return the method that a template calls."""
        return getattr(self, name)

    def Get(self, name: str) -> str:
        return self.GetBytes(name).decode(errors="replace")

    def GetBytes(self, name: str) -> bytes:
        return self.get(name, b"")

    def Lines(self, name: str) -> list[str]:
        return self.Get(name).splitlines()

    def Glob(self, pattern: str) -> Files:
        return Files({name: data for name, data in sorted(self.items()) if _matches_go_glob(name, pattern)})

    def AsConfig(self) -> str:
        return _format_yaml({posixpath.basename(name): self.Get(name) for name in self})

    def AsSecrets(self) -> str:
        return _format_yaml({posixpath.basename(name): base64.b64encode(data).decode() for name, data in self.items()})


def render(
    chart: Chart,
    values: Mapping[str, Any],
    release: Release,
    *,
    lookup: Lookup = lambda *_: {},
    checks_values: bool = True,
) -> RenderResult:
    """Render `chart` to Kubernetes objects.

    Args:
        values: the user's values, which override the chart's.
        checks_values: whether to validate the values against the chart's schema.
        lookup: returns an object by API version, kind, namespace and name, or {}.

    Raises:
        ChartError: a template failed, or its result is not YAML. The message matches Helm's.
    """
    chart, values = resolve_subcharts_and_values(chart, values)
    if checks_values:
        validate_values(chart, values)
    sources: dict[str, str] = {}
    contexts: dict[str, Any] = {}
    common = {
        "Release": {
            "Name": release.name,
            "Namespace": release.namespace,
            "Revision": release.revision,
            "IsUpgrade": release.is_upgrade,
            "IsInstall": not release.is_upgrade,
            "Service": "Helm",
        },
        "Capabilities": _make_capabilities_object(),
    }
    _collect_templates(chart, values, chart.name, common, sources, contexts, is_root=True)
    try:
        engine = HelmTemplateEngine(sources, lookup=lookup, custom_functions=FUNCTIONS) if sources else None
        texts = {} if engine is None else engine.render(contexts)
    except TemplateError as error:
        raise ChartError(f"chart {chart.name}: {error}") from None
    notes = texts.pop(f"{chart.name}/{_NOTES}", "")
    found = [
        (name, each)
        for name, text in texts.items()
        if not name.endswith("/NOTES.txt")
        for each in _parse_rendered_objects(name, text)
    ]
    return RenderResult(objects=[each for _, each in found], sources=[name for name, _ in found], notes=notes.strip())


def _collect_templates(
    chart: Chart,
    values: Values,
    path: str,
    common: Mapping[str, Any],
    sources: dict[str, str],
    contexts: dict[str, Any],
    *,
    is_root: bool,
) -> dict[str, Any]:
    """Add the templates of `chart` and its subcharts to `sources` and `contexts`, and return the chart's context.

    Both are keyed by the templates' full paths.
    """
    context: dict[str, Any] = {
        **common,
        "Chart": _make_chart_template_object(chart, is_root=is_root),
        "Files": Files({name: data for name, data in chart.files.items() if name not in _NOT_FOR_TEMPLATES}),
        "Values": values,
        "Subcharts": {},
    }
    for each in chart.subcharts:
        inner = _collect_templates(
            each, values.get(each.name, {}), f"{path}/charts/{each.name}", common, sources, contexts, is_root=False
        )
        context["Subcharts"][each.name] = inner
    for name, text in chart.templates.items():
        full = f"{path}/{name}"
        sources[full] = _normalize_template_syntax(text)
        if not (posixpath.basename(name).startswith("_") or chart.is_library):
            contexts[full] = {**context, "Template": {"Name": full, "BasePath": f"{path}/templates"}}
    return context


_ACTION = re.compile(r"\{\{(?!-?\s*/\*).*?\}\}", re.DOTALL)
_WORD = re.compile(r"""("(?:\\.|[^"\\])*"|`[^`]*`)|(?<![\w.$])([a-z]\w*)(?=\.[A-Za-z_])""")

_KEYWORDS = ("if", "range", "with", "template", "block", "break", "continue", "define", "else", "end")


def _normalize_template_syntax(text: str) -> str:
    """Rewrite ``range.Values`` as ``range .Values``, and ``merge.Values`` as ``(merge).Values``.

    Go accepts both forms, and public charts contain them by mistake. `.Values.AsMap` is also replaced, since it is the
    same values with a different Go type.
    """

    def word(match: re.Match[str]) -> str:
        return match[1] or (f"{match[2]} " if match[2] in _KEYWORDS else f"({match[2]})")

    return _ACTION.sub(lambda action: _WORD.sub(word, action[0]).replace(".Values.AsMap", ".Values"), text)


def _make_chart_template_object(chart: Chart, *, is_root: bool) -> dict[str, Any]:
    """Return Chart.yaml with the names that templates use: ``appVersion`` is `.Chart.AppVersion`."""
    special = {"apiVersion": "APIVersion"}
    fields = {special.get(key, key[:1].upper() + key[1:]): value for key, value in chart.metadata.items()}
    text = {key: str(fields.get(key, "")) for key in ("Name", "Version", "AppVersion", "Description", "Type", "Home")}
    return {**fields, **text, "IsRoot": is_root, "Annotations": chart.metadata.get("annotations") or {}}


class _ApiVersions(tuple[str, ...]):
    __slots__ = ()

    def Has(self, version: str) -> bool:
        return version in self or version.rpartition("/")[0] in self


def _make_capabilities_object() -> dict[str, Any]:
    major, minor = KUBERNETES_VERSION.split(".")
    version = f"v{KUBERNETES_VERSION}.0"
    return {
        "KubeVersion": {"Version": version, "GitVersion": version, "Major": major, "Minor": minor},
        "APIVersions": _ApiVersions(_API_VERSIONS),
        "HelmVersion": {"Version": "v4.1.1", "GitCommit": "", "GoVersion": ""},
    }


def _parse_rendered_objects(name: str, text: str) -> Iterator[dict[str, Any]]:
    for part in ("\n" + text).split("\n---"):
        document = parse_yaml(f"{part}\n", name) if part.strip() else None
        if isinstance(document, dict) and document.get("kind"):
            yield document


def _matches_go_glob(name: str, pattern: str) -> bool:
    """Match a path as Go's glob does: ``*`` does not cross a slash, but ``**`` does."""
    if "**" in pattern:
        return fnmatch.fnmatchcase(name, pattern.replace("**", "*"))
    return name.count("/") == pattern.count("/") and fnmatch.fnmatchcase(name, pattern)


def _format_yaml(value: Mapping[str, str]) -> str:
    return go_yaml.dump(dict(value)) if value else ""
