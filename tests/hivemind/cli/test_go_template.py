"""Tests kubectl's ``-o go-template`` output. The expected results come from kubectl 1.34."""

import codecs
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hivemind.terminal.go_template import render_template
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.cli.test_namespaces import Bridge, Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]

_NAMES = st.sampled_from(["items", "image", "ports", "status", "spec"])
_DOCUMENT = {
    "apiVersion": "example.test/v1",
    "kind": "Doc",
    "metadata": {"name": "x", "labels": {"app.kubernetes.io/name": "web", "tier": "front"}},
    "pods": [
        {
            "metadata": {"name": "web-1"},
            "status": "running",
            "replicas": 2,
            "cpu": 0.5,
            "is_ready": True,
            "node": None,
            "ports": [80, 443],
        },
        {
            "metadata": {"name": "web-2"},
            "status": "failed",
            "replicas": 0,
            "cpu": 1234567.5,
            "is_ready": False,
            "node": None,
            "ports": [],
        },
    ],
    "password": "c2VjcmV0",
    "none": None,
    "empty": [],
    "memory": 536870912,
    "text": 'a <b> & "c" é',
}


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ('{{range .pods}}{{.metadata.name}}{{"\\n"}}{{end}}', "web-1\nweb-2\n"),
        ('{{range .pods}}{{.metadata.name}} {{.status}}{{"\\n"}}{{else}}none{{end}}', "web-1 running\nweb-2 failed\n"),
        ("{{range .empty}}x{{else}}none{{end}}", "none"),
        ("{{range $i, $pod := .pods}}{{if $i}},{{end}}{{$pod.metadata.name}}{{end}}", "web-1,web-2"),
        (
            "{{range $key, $value := .metadata.labels}}{{$key}}={{$value}} {{end}}",
            "app.kubernetes.io/name=web tier=front ",
        ),
        ('{{range .pods}}{{if eq .status "running"}}{{.metadata.name}}{{end}}{{end}}', "web-1"),
        ('{{range .pods}}{{if ne .status "running"}}{{.metadata.name}}: {{.status}}{{end}}{{end}}', "web-2: failed"),
        ("{{range .pods}}{{if .is_ready}}up{{else if eq .replicas 0}}off{{else}}down{{end}} {{end}}", "up off "),
        ("{{with .nope}}{{.name}}{{else}}nothing{{end}}", "nothing"),
        ("{{with $x := index .pods 0}}{{$x.status}}{{end}}", "running"),
        ('{{index .metadata.labels "app.kubernetes.io/name"}}', "web"),
        ('{{index .metadata.labels "nope"}}', "<no value>"),
        ("{{(index .pods 0).metadata.name}}", "web-1"),
        ('{{index .pods 0 "metadata" "name"}}', "web-1"),
        ('{{printf "%s is %d%%\\n" .metadata.name 5}}', "x is 5%\n"),
        (
            '{{range .pods}}{{printf "%-10s|%5d|%.2f|%v|%t\\n" .metadata.name .replicas .cpu .ports .is_ready}}{{end}}',
            "web-1     |    2|0.50|[80 443]|true\nweb-2     |    0|1234567.50|[]|false\n",
        ),
        ('{{printf "%s" .nope}}', "%!s(<nil>)"),
        ('{{printf "%d" .metadata.name}}', "%!d(string=x)"),
        ("{{len .pods}} {{len .metadata.name}} {{len .metadata.labels}}", "2 1 2"),
        ("{{.nope}}", "<no value>"),
        ("{{.nope.deeper.still}}", "<no value>"),
        ("{{.none}}", "<no value>"),
        ("{{range .nope}}x{{else}}none{{end}}", "none"),
        ("{{.password | base64decode}}", "secret"),
        ('{{.password | base64decode | printf "%s!"}}', "secret!"),
        ('{{if exists . "metadata" "labels" "tier"}}yes{{end}}', "yes"),
        (
            '{{exists .metadata "annotations"}} {{exists .pods 1}} {{exists .pods 2}} {{exists .pods 0 "status"}}',
            "false true false true",
        ),
        ('{{if and (eq .kind "Doc") (gt (len .pods) 1)}}both{{end}}', "both"),
        ("{{if or .nope .kind}}one{{end}} {{not .nope}}", "one true"),
        ('{{if eq .nope "a"}}a{{else}}b{{end}}', "b"),
        ('{{if ne .nope "a"}}a{{else}}b{{end}}', "a"),
        ("{{if eq .none .nope}}a{{else}}b{{end}}", "a"),
        ('{{if eq .kind "A" "Doc"}}a{{else}}b{{end}}', "a"),
        (
            "{{$n := .metadata.name}}{{range .pods}}{{$n}}/{{.metadata.name}} {{$.kind}} {{end}}",
            "x/web-1 Doc x/web-2 Doc ",
        ),
        ('{{$last := ""}}{{range .pods}}{{$last = .metadata.name}}{{end}}{{$last}}', "web-2"),
        ("{{range .pods}}{{range .ports}}{{.}} {{else}}- {{end}}{{end}}", "80 443 - "),
        ("{{range .pods -}}\n  {{.metadata.name}}\n{{- end}}", "web-1web-2"),
        ('{{define "row"}}<{{.metadata.name}}>{{end}}{{range .pods}}{{template "row" .}}{{end}}', "<web-1><web-2>"),
        ("{{/* a comment */}}{{.kind}}", "Doc"),
        ("{{.metadata.labels}}", "map[app.kubernetes.io/name:web tier:front]"),
        ("{{print .kind .memory .memory}} {{println .kind .memory}}", "Doc536870912 536870912 Doc 536870912\n"),
        (
            "{{html .text}} {{js .text}} {{urlquery .text}}",
            'a &lt;b&gt; &amp; &#34;c&#34; é a \\u003Cb\\u003E \\u0026 \\"c\\" é a+%3Cb%3E+%26+%22c%22+%C3%A9',
        ),
        ("{{range .pods}}{{.cpu}} {{end}}{{.memory}}", "0.5 1.2345675e+06 536870912"),
        ('{{range .pods}}{{if eq .status "failed"}}{{continue}}{{end}}{{.metadata.name}}{{break}}{{end}}', "web-1"),
        ("{{range 3}}{{.}}{{end}}", "012"),
        ('{{.metadata.name | len | printf "%03d"}}', "001"),
        ("{{\"quoted\"}} {{`raw`}} {{'a'}} {{1.5}} {{true}} {{0x10}}", "quoted raw 97 1.5 true 16"),
        ('{{exists .metadata.name "x"}} {{exists .nope "x"}}', "false false"),
        ("{{with .metadata}}{{.nope}}{{else with .kind}}{{.}}{{end}}", "<no value>"),
        ("{{with .nope}}{{.}}{{else with .kind}}{{.}}{{end}}", "Doc"),
        ("{{and .kind .nope}}", "<no value>"),
        ('{{or .nope "default"}}', "default"),
        ('{{.nope.x | printf "%s|%d" .kind}}', "Doc|%!d(<nil>)"),
        ('{{if .nope | eq "a"}}a{{else}}b{{end}}', "b"),
        ("{{range $k, $v := .nope}}x{{else}}none{{end}}", "none"),
        ("{{$x := .nope}}{{$x.y}} {{if $x}}a{{else}}b{{end}}", "<no value> b"),
        ("{{println .nope .kind .memory}}", "<nil> Doc 536870912\n"),
        ('{{.metadata.name | printf "%s-%s" "a"}}', "a-x"),
        ("{{le 1 2}} {{ge 1 2}} {{eq 1 1}}", "true false true"),
    ],
)
def test_templates_render_like_kubectl(template: str, expected: str) -> None:
    assert render_template(template, _DOCUMENT) == expected


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{index .pods 5}}", "function 'index' failed: there is no item 5 in a list of 2"),
        ("{{len .nope}}", "function 'len' failed: nothing has no length"),
        ("{{.metadata.name.deeper}}", "only objects have fields; lists need `range`"),
        ("{{.pods.metadata}}", "only objects have fields; lists need `range`"),
        ("{{range .metadata.name}}x{{end}}", "range cannot iterate over str"),
        ("{{base64decode .metadata.name}}", "function 'base64decode' failed: the text is not base64"),
        ('{{if eq .memory "a"}}a{{else}}b{{end}}', "function 'eq' failed: a whole number cannot be compared with text"),
        ("{{if lt .nope 1}}x{{end}}", "function 'lt' failed: incompatible types for comparison"),
        ('{{index .nope "a"}}', "function 'index' failed: there is no 'a' in nothing"),
        ("{{range .data}}{{.}}{{end}}", "there is no .data; `hivemind help secrets` says who can read values"),
        ("{{eq .kind}}", "wrong number of args for eq: want at least 2 got 1"),
        ("{{upper .kind}}", "function 'upper' not defined"),
        ("{{.metadata.name", "unclosed action"),
        ("{{end}}", "unexpected end"),
        ("{{if .kind}}x", "unexpected EOF"),
        ('{{template "nope"}}', "template 'nope' is not defined"),
        ("{{.metadata.labels.app.kubernetes.io/name}}", "unexpected '/'"),
        ("{{len .memory}}", "function 'len' failed: a whole number has no length"),
        ('{{index .pods "a"}}', "function 'index' failed: there is no 'a' in a list"),
        ("{{index .metadata 0}}", "function 'index' failed: there is no 0 in an object"),
        ("{{eq .pods .pods}}", "function 'eq' failed: a list cannot be compared with a list"),
        (
            "{{.memory}}{{eq .memory 536870912.0}}",
            "function 'eq' failed: a whole number cannot be compared with a decimal number",
        ),
    ],
)
def test_templates_fail_where_kubectl_fails(template: str, message: str) -> None:
    with pytest.raises(ValueError, match=rf"^line 1, column \d+: {re.escape(message)}$"):
        render_template(template, _DOCUMENT)


def test_fields_accept_kubernetes_names() -> None:
    """As in ``-o jsonpath``, fields also have the names of Kubernetes."""
    pod = {"id": "web.1.0", "name": "web-1", "status": "running", "image": "nginx:2", "ip_address": None}
    pods = {"items": [pod, {**pod, "name": "web-2", "status": "failed"}]}
    for template, expected in (
        ("{{range .items}}{{.metadata.name}}={{.name}} {{end}}", "web-1=web-1 web-2=web-2 "),
        ("{{range .items}}{{.status}}={{.status.phase}} {{end}}", "running=Running failed=Failed "),
        ('{{range .items}}{{if eq .status "running"}}{{.image}}{{end}}{{end}}', "nginx:2"),
        ('{{index .items 0 "metadata" "name"}} {{len (index .items 0).spec.containers}}', "web-1 1"),
        ("{{range (index .items 0).spec.containers}}{{.image}}{{end}}", "nginx:2"),
        ("{{(index .items 0).status.podIP}} {{(index .items 0).ip_address.deeper}}", "<no value> <no value>"),
        ("{{range $name, $_ := index .items 0}}{{$name}} {{end}}", "id image ip_address name status "),
    ):
        assert render_template(template, pods) == expected, template


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_NAMES, inner, max_size=4),
    max_leaves=8,
)


@pytest.mark.slow
@given(st.dictionaries(_NAMES, _JSON, max_size=6))
def test_templates_render_documents_of_any_shape(document: dict[str, Any]) -> None:
    """Kubernetes' names are made of fields that some answers have in another form."""
    assert render_template("{{len .}}{{range $name, $_ := .}} {{$name}}{{end}}", document).split() == [
        str(len(document)),
        *sorted(document),
    ]


async def test_the_rendered_template_is_printed(world: Any, hivemind: Hivemind, tmp_path: Path) -> None:
    await world.deploy("web")
    text = "{{range .items}}{{.metadata.name}}é\r\n{{end}}"
    for name, data in (
        ("plain", text.encode()),
        ("with-mark", codecs.BOM_UTF8 + text.encode()),
        ("utf-16", text.encode("utf-16")),
    ):
        (tmp_path / name).write_bytes(data)
        result = await hivemind("get", "deploy", "-o", f"go-template-file={tmp_path / name}")
        assert (result.exit_code, result.stdout) == (0, "webé\n"), result.output
    for typed, expected in (
        (["app", "ls", "-o", "go-template={{len .items}}"], "1"),
        (["get", "deploy", "web", "-ogo-template={{.metadata.name}}"], "web"),
        (["get", "deploy", "web", "--template", "{{.metadata.name}}"], "web"),
        (["get", "deploy", "web", "-o", "go-template", "--template={{.metadata.name}}"], "web"),
        (["get", "-o=template", "--template", "{{.metadata.name}}", "deploy/web"], "web"),
        (["get", "deploy", "web", "-o", "jsonpath", "--template={.metadata.name}"], "web\n"),
        (["get", "deploy", "-o", "go-template-file", "--template", str(tmp_path / "plain")], "webé\n"),
        (["-o", "template={{.status}}", "app", "info", "web"], "running"),
        (
            ["events", "-o", 'go-template={{range .items}}{{if eq .type "app_created"}}{{.type}}{{end}}{{end}}'],
            "app_created",
        ),
        (["events", "-o", "jsonpath={.items[0].type}"], "node_joined\n"),
    ):
        result = await hivemind(*typed)
        assert (result.exit_code, result.stdout) == (0, expected), result.output


async def test_template_errors_are_raised_before_any_request(
    bridge: Bridge, hivemind: Hivemind, tmp_path: Path
) -> None:
    (tmp_path / "wrong").write_text("\n{{.metadata.name")
    for output, message in (
        ("go-template={{.metadata.name", "go-template: line 1, column 1: unclosed action"),
        ("go-template", "use -o go-template='{{.metadata.name}}'"),
        ("go-template=", "use -o go-template='{{.metadata.name}}'"),
        (f"go-template-file={tmp_path / 'wrong'}", "go-template-file: line 2, column 1: unclosed action"),
        (f"go-template-file={tmp_path / 'none'}", "none: No such file"),
    ):
        result = await hivemind("get", "deploy", "-o", output)
        assert (result.exit_code, bridge.answers) == (ExitCode.USAGE, []), result.output
        assert message in result.output
    result = await hivemind("get", "deploy", "-o", "go-template={{.items.name}}")
    assert (result.exit_code, result.stdout) == (ExitCode.USAGE, ""), result.output
    assert "lists need `range`" in result.output


def test_other_commands_do_not_import_the_template_engine() -> None:
    code = "import sys, hivemind.cli.commands.apps.app; sys.exit('gotpl' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0
