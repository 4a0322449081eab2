"""Tests that charts are rendered as Helm renders them.

expected.yaml is the output of `helm template web shop -n blog --set …` with the values of `VALUES` (version 4).
"""

import io
import tarfile
from pathlib import Path
from typing import Any

import pytest
import yaml

from api.formats.helm.charts.chart_archive import Chart, make_chart, read_archive
from api.formats.helm.charts.folder import read_files
from api.formats.helm.charts.model import ChartError
from api.formats.helm.charts.rendering import Release, render

FOLDER = Path(__file__).parent / "shop"
VALUES: dict[str, Any] = {"replicas": 3, "removed": {"a": None}, "second": {"enabled": True, "size": 8}}
RELEASE = Release(name="web", namespace="blog")


def by_name(objects: Any) -> dict[tuple[str, str], Any]:
    return {(each["kind"], each["metadata"]["name"]): each for each in objects if each}


def test_a_chart_is_rendered_as_by_helm() -> None:
    expected = yaml.safe_load_all((Path(__file__).parent / "expected.yaml").read_text())
    rendered = render(make_chart(read_files(FOLDER)), VALUES, RELEASE)
    assert by_name(rendered.objects) == by_name(expected)
    assert rendered.notes == "Visit web in blog."


def make_archive(*names: str, prefix: str = "shop/") -> bytes:
    """The chart as .tgz; with `names`, only these files."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as tar:
        for path in sorted(FOLDER.rglob("*")):
            name = path.relative_to(FOLDER).as_posix()
            if path.is_file() and (not names or name in names):
                tar.add(path, prefix + name)
    return data.getvalue()


def test_a_chart_archive_loads_like_its_folder() -> None:
    assert read_archive(make_archive()) == make_chart(read_files(FOLDER))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"no archive", "expected a chart as .tgz"),
        (make_archive("values.yaml"), "expected a chart with Chart.yaml"),
        (make_archive("values.yaml", "Chart.yaml", prefix=""), "expected a .tgz with one folder"),
    ],
)
def test_malformed_archives_are_refused(data: bytes, message: str) -> None:
    with pytest.raises(ChartError, match=message):
        read_archive(data)


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{ .Values.a.b.c }", "template"),
        ('{{ fail "no way" }}', "no way"),
        ('{{ required "set the name" .Values.name }}', "set the name"),
        ('{{ include "none" . }}', "none"),
        ("kind: [", "templates/a.yaml"),
        ("{{ if }}", "template"),
    ],
)
def test_errors_in_templates_have_the_message_of_helm(template: str, message: str) -> None:
    chart = Chart(metadata={"name": "a"}, values={}, templates={"templates/a.yaml": template}, files={})
    with pytest.raises(ChartError, match=message):
        render(chart, {}, RELEASE)


def chart_with_template(template: str = "", **more: Any) -> Chart:
    fields = {"metadata": {"name": "a", "version": "1.0.0"}, "values": {}, "files": {}, **more}
    return Chart(templates={"templates/a.yaml": "kind: A\nv: " + template}, **fields)


@pytest.mark.parametrize(
    ("template", "value"),
    [
        ("{{ range.Values.list }}{{ . }}{{ end }}", 12),
        ("{{ if .Values.none }}{{ merge.Values.none .Values }}{{ end }}", None),
        ('{{ "range.Values" }}', "range.Values"),
        ("{{ ne .Values.none nil }}", False),
        ('{{ index (dict "a" nil) "a" | quote }}', None),
        ('{{ toYaml (dict "a" "2020-01-02" "b" "x: y") | quote }}', "a: \"2020-01-02\"\nb: 'x: y'"),
        ('{{ dig "port" "none" .Values.AsMap }}', 80),
        ('{{ printf "%s:%.0f" "db" .Values.port }}', "db:80"),
        ('{{ htpasswd "ann" "secret" | trunc 6 }}', "ann:$2"),
    ],
)
def test_templates_behave_as_in_go(template: str, value: Any) -> None:
    (made,) = render(chart_with_template(template, values={"list": [1, 2], "port": 80}), {}, RELEASE).objects
    assert made["v"] == value


NULLS = """
a: null
b: {c: null, d: 1}
e: {f: null, g: {h: null}}
s: {t: {u: 1, v: null}}
sub: {x: null, own: {k: null}}
global: {gg: {n: null}}
"""
OF_SUBCHART = "{x: 1, d: {z: 2, w: {q: 1, r: null}}, m: {n: null}}"


@pytest.mark.parametrize(
    ("given", "values"),
    [
        (
            "{}",
            "{b: {d: 1}, e: {g: {}}, global: {gg: {}}, s: {t: {u: 1}},"
            " sub: {d: {w: {q: 1}, z: 2}, global: {gg: {}}, m: {}, own: {}, x: 1}}",
        ),
        (
            "{b: {c: 5, d: null, new: null}, s: {t: {u: null}}, brand: null, sub: {m: null, q: null, d: {w: null}}}",
            "{b: {c: 5, new: null}, brand: null, e: {g: {}}, global: {gg: {}}, s: {t: {}},"
            " sub: {d: {z: 2}, global: {gg: {}}, own: {k: null}, q: null}}",
        ),
    ],
)
def test_null_removes_default_values(given: str, values: str) -> None:
    subchart = chart_with_template(metadata={"name": "sub"}, values=yaml.safe_load(OF_SUBCHART))
    chart = chart_with_template("{{ toJson .Values }}", values=yaml.safe_load(NULLS), subcharts=(subchart,))
    made = render(chart, yaml.safe_load(given), RELEASE).objects
    assert [each["v"] for each in made if each["v"]] == [yaml.safe_load(values)]


SCHEMA = b"""{"properties": {"port": {"type": "integer"}, "more": {"$ref": "https://schemas.test/more.json"}}}"""


def test_values_are_checked_against_the_schema() -> None:
    subchart = chart_with_template(metadata={"name": "sub"}, schema=SCHEMA)
    chart = chart_with_template(schema=SCHEMA, subcharts=(subchart,))
    assert render(chart, {"port": 80, "more": 1}, RELEASE).objects
    with pytest.raises(ChartError) as caught:
        render(chart, {"port": "80", "sub": {"port": 1.5}}, RELEASE)
    assert str(caught.value) == (
        "values: port: '80' is not of type 'integer'; values: sub.port: 1.5 is not of type 'integer'"
    )


def test_missing_subcharts_are_reported() -> None:
    chart = chart_with_template(metadata={"name": "a", "dependencies": [{"name": "db", "version": "1.x"}]})
    with pytest.raises(ChartError, match="missing in charts/: db"):
        render(chart, {}, RELEASE)


def test_a_chart_may_list_two_versions_of_a_subchart() -> None:
    listed = [
        {"name": "db", "version": version, "alias": alias} for version, alias in (("~1.0", "old"), ("2.x", "new"))
    ]
    subcharts = tuple(
        chart_with_template("{{ .Chart.Version }} {{ .Chart.Name }}", metadata={"name": "db", "version": version})
        for version in ("2.1.0", "1.0.3")
    )
    chart = Chart(
        metadata={"name": "a", "dependencies": listed}, values={}, templates={}, files={}, subcharts=subcharts
    )
    assert {each["v"] for each in render(chart, {}, RELEASE).objects} == {"1.0.3 old", "2.1.0 new"}
    assert render(Chart(metadata={"name": "a"}, values={}, templates={}, files={}), {}, RELEASE).objects == []
