"""Tests that every parser rejects small documents that expand excessively, before expanding them."""

import ast
import gzip
import io
import re
import tarfile
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import click
import msgspec
import pytest
import yaml
import zstandard
from hypothesis import given, settings
from hypothesis import strategies as st

from api.formats import bounded_zstd, go_yaml
from api.formats.compose.files import ComposeFiles
from api.formats.compose.server_side_parsing import read_project
from api.formats.helm.charts.chart_archive import read_archive
from api.formats.helm.charts.child import render_in_child_process
from api.formats.helm.charts.model import ChartError, ChartRenderRequest
from api.formats.kubernetes.manifests import translate_manifests
from api.http.errors import InvalidRequest
from api.stacks.catalog import template_files
from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from consensus.model import path_patterns
from consensus.model.path_patterns import PathPatterns
from hivemind.cli.inputs import spec_file
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.helm_charts import load_values
from hivemind.deploying.manifests import limit_total_document_size, read_documents
from hivemind.git_deploy_worker.deploy_by_format import substitute_variables
from runtime.engine.base import ContainerSpec
from runtime.engine.env_file import with_env_file
from runtime.engine.errors import InvalidSpec
from runtime.tar_header_limits import SizeLimitedTarInfo

ROOT = Path(__file__).parents[2]
LONG = "x" * 20_000
MAX_PEAK_BYTES = 120 << 20


def make_doubling_document(first: str, line: str, count: int = 40) -> str:
    """`line` has {new} and {old} for the numbers of a level and of the one before."""
    return "\n".join([first, *(line.format(new=i + 1, old=i) for i in range(count))]) + "\n"


YAML = {
    "aliases of a long text": f"x-a: &a {LONG}\nx-b: &b [{'*a,' * 300}]\nx-c: [{'*b,' * 300}]\n",
    "aliases of aliases": make_doubling_document("x-0: &a0 []", "x-{new}: &a{new} [*a{old}, *a{old}]"),
    "merge keys": make_doubling_document("x-0: &a0 {k: v}", "x-{new}: &a{new} {{<<: [*a{old}, *a{old}]}}"),
    "deep lists": "x-a: " + "[" * 200 + "]" * 200,
    "deep blocks": "x-a:\n" + "- " * 200_000 + "a",
    "depth by aliases": make_doubling_document("x-0: &a0 []", "x-{new}: &a{new} [*a{old}]", 900),
    "a long key": f"? x-{LONG}\n: [a]\n",
}


def make_body(file: str, variables: str = "", **files: str) -> dict:
    beside = {name.replace("_", "."): {"content": text} for name, text in files.items()}
    return {"file": file, "variables": variables, "files": beside}


def load_compose_project(file: str, variables: str = "", **files: str):
    return read_project("s", msgspec.convert(make_body(file, variables, **files), ComposeFiles))


def make_archive(files: dict[str, str | bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as tar:
        for name, content in {"Chart.yaml": "name: c\nversion: 1.0.0", **files}.items():
            data = content.encode() if isinstance(content, str) else content
            entry = tarfile.TarInfo(f"c/{name}")
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


READERS: dict[str, Callable[[Path], object]] = {
    "compose file": lambda path: load_compose_project(path.read_text()),
    "app or pipeline file": spec_file.read_body,
    "manifest": lambda path: list(read_documents(str(path))),
    "values": lambda path: load_values(str(path)),
    "chart": lambda path: read_archive(make_archive({"values.yaml": path.read_text()})),
}


def assert_refused(read: Callable[[], object]) -> None:
    """With a message that names the limit, and without having taken much memory."""
    tracemalloc.start()
    try:
        with pytest.raises(
            (InvalidRequest, ChartError, TooLarge, InvalidInput, click.UsageError),
            match=r"the limit of \d|\d+ \w+ \(the limit\)",
        ):
            read()
        assert tracemalloc.get_traced_memory()[1] < MAX_PEAK_BYTES
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("kind", YAML)
def test_yaml_that_expands_too_much_is_rejected(tmp_path: Path, reader: str, kind: str) -> None:
    path = tmp_path / "file.yaml"
    path.write_text(YAML[kind])
    assert_refused(lambda: READERS[reader](path))


def test_libyaml_never_gets_deep_enough_to_overflow_its_stack() -> None:
    assert_refused(lambda: go_yaml.load("[" * 200_000 + "]" * 200_000))


def test_an_alias_that_contains_itself_is_refused() -> None:
    with pytest.raises(TooLarge, match="line 1: nested too deeply: the alias 'a' contains itself"):
        go_yaml.load("a: &a [*a]")


_TREES = st.recursive(
    st.text("ab", max_size=3),
    lambda inner: st.lists(inner, max_size=3).map(lambda items: items * 2) | st.dictionaries(st.text("ab"), inner),
    max_leaves=8,
)


@pytest.mark.slow
@given(_TREES)
@settings(deadline=None, max_examples=50)
def test_a_document_is_measured_by_its_expanded_values(tree: object) -> None:
    """PyYAML writes the items that a list has twice as aliases."""
    of_text, of_tree = ExpansionBudget(), ExpansionBudget()
    assert bounded_yaml.load(yaml.safe_dump([tree]), yaml.SafeLoader, of_text) == [tree]
    of_tree.spend_tree([[tree]])
    assert vars(of_text) == vars(of_tree)


@pytest.mark.slow
def test_all_yaml_is_loaded_in_one_place() -> None:
    loading = re.compile(r"yaml\.(\w*load\w*|compose\w*|parse|scan|decode)|(\w+\.)?(?!_Loader$)\w*Loader")
    found = set()
    for package in ("api", "consensus", "hivemind", "membership", "runtime"):
        for path in (ROOT / package).rglob("*.py"):
            text = path.read_text()
            for node in ast.walk(ast.parse(text)) if "yaml" in text else ():
                called = ast.unparse(node.func).removeprefix("msgspec.") if isinstance(node, ast.Call) else ""
                hides_name = (isinstance(node, ast.ImportFrom) and "yaml" in (node.module or "").split(".")) or (
                    isinstance(node, ast.alias) and node.name in ("yaml", "msgspec.yaml") and node.asname
                )
                if loading.fullmatch(called) or hides_name:
                    found.add(str(path.relative_to(ROOT)))
    assert found == {"consensus/encoding/bounded_yaml.py"}


def make_services_yaml(body: str, count: int, first: str = "") -> str:
    return f"services:\n  base: {{image: i, {first}}}\n" + "".join(f"  s{i}: {{{body}}}\n" for i in range(count))


COMPOSE: dict[str, Callable[[], dict]] = {
    "variables": lambda: make_body(make_services_yaml("", 0, f"command: ['{'$A' * 20_000}']"), f"A={LONG}"),
    "variables of variables": lambda: make_body(
        make_services_yaml("", 0), make_doubling_document("A0=x", "A{new}=$A{old}$A{old}")
    ),
    "nested defaults": lambda: make_body(make_services_yaml("", 0, f"command: ['{'${A:-' * 1100}{'}' * 1100}']")),
    "variables that are passed on": lambda: make_body(
        make_services_yaml("image: i, environment: [A]", 200), f"A={LONG * 10}"
    ),
    "env_file": lambda: make_body(
        make_services_yaml("image: i, env_file: a.env", 200), a_env=f"A='{LONG}'\n#{LONG * 10}"
    ),
    "ranges of ports": lambda: make_body(make_services_yaml("", 0, f"ports: [{'1-65535,' * 500}]")),
    "extends": lambda: make_body(make_services_yaml("extends: base", 200, f"command: [{LONG * 10}]")),
    "a chain of extends": lambda: make_body(
        make_doubling_document("services:\n  s0: {}", "  s{new}: {{extends: s{old}}}", 60)
    ),
    "include": lambda: make_body(
        "include: [f0.yml]", **{f"f{i}_yml": f"include: [f{i + 1}.yml, f{i + 1}.yml]" for i in range(30)}, f30_yml="{}"
    ),
    "documents": lambda: make_body("--- {}\n" * 6000),
    "files of configs": lambda: make_body(
        make_services_yaml("", 0) + "configs:\n" + "".join(f"  c{i}: {{file: a.txt}}\n" for i in range(500)),
        a_txt=LONG * 20,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", COMPOSE)
def test_a_compose_project_that_expands_too_much_is_refused(kind: str) -> None:
    assert_refused(lambda: read_project("s", msgspec.convert(COMPOSE[kind](), ComposeFiles)))


@pytest.mark.slow
def test_a_large_real_project_is_read() -> None:
    """300 services with 100 inherited variables and an env_file of 200, and a TURN server for both protocols."""
    base = "services:\n  base:\n    image: i\n    environment:\n" + "".join(f"      V{i}: $A\n" for i in range(100))
    ports = "ports: ['49152-65535:49152-65535/udp', '49152-65535:49152-65535']"
    file = make_services_yaml("extends: {file: base.yml, service: base}, env_file: a.env", 300, ports)
    read = load_compose_project(file, "A=a", base_yml=base, a_env="".join(f"E{i}=value\n" for i in range(200))).compose[
        "services"
    ]
    assert (len(read["s299"]["environment"]), len(read["base"]["ports"])) == (300, 2 * 16_384)


def make_deployment_manifest(name: str = "web", volumes: tuple = (), **container: object) -> dict:
    pod = {"containers": [{"name": "c", "image": "i", **container}], "volumes": list(volumes)}
    template = {"metadata": {"labels": {"a": "b"}}, "spec": pod}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {"template": template}}


def config_map(data: dict[str, str]) -> dict:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data}


_FROM_MAP = {"configMapRef": {"name": "m"}}
_LONG_VARIABLE = [{"name": "A", "value": LONG}]
MANIFESTS = {
    "$(VAR) of variables": [
        make_deployment_manifest(env=[{"name": f"A{i + 1}", "value": f"$(A{i})$(A{i})"} for i in range(40)]),
    ],
    "$(VAR) in args": [make_deployment_manifest(env=_LONG_VARIABLE, args=["$(A)" * 20_000])],
    "$(VAR) in subPathExpr": [
        make_deployment_manifest(
            env=_LONG_VARIABLE, volumeMounts=[{"name": "v", "mountPath": "/v", "subPathExpr": "$(A)" * 20_000}]
        )
    ],
    "envFrom of long values": [
        config_map({"A": LONG * 20}),
        make_deployment_manifest(envFrom=[{**_FROM_MAP, "prefix": f"P{i}"} for i in range(2000)]),
    ],
    "envFrom with a long prefix": [
        config_map({f"K{i}": "" for i in range(2000)}),
        make_deployment_manifest(envFrom=[{**_FROM_MAP, "prefix": LONG * 10}]),
    ],
    "mounted files": [
        config_map({f"K{i}": "" for i in range(2000)}),
        make_deployment_manifest(
            volumes=({"name": "v", "configMap": {"name": "m"}},),
            volumeMounts=[{"name": "v", "mountPath": f"/{'m' * 200}{i}"} for i in range(2000)],
        ),
    ],
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", MANIFESTS)
def test_manifests_that_expand_too_much_are_refused(kind: str) -> None:
    assert_refused(lambda: translate_manifests(MANIFESTS[kind], "default"))


def long_header(size: int) -> bytes:
    header = tarfile.TarInfo("x")
    header.type, header.size = tarfile.XHDTYPE, size
    return header.tobuf() + bytes(size)


def nested_charts(levels: int) -> bytes:
    return make_archive({"charts/c.tgz": nested_charts(levels - 1)} if levels else {})


ARCHIVES: dict[str, Callable[[], bytes]] = {
    "zeros": lambda: gzip.compress(bytes(1 << 20)) * 2000,
    "packed subcharts": lambda: make_archive(
        dict.fromkeys((f"charts/{i}.tgz" for i in range(9)), make_archive({"a": bytes(9 << 20)}))
    ),
    "deep subcharts": lambda: nested_charts(30),
    "a long header": lambda: gzip.compress(long_header(2 << 20)),
}


@pytest.mark.parametrize("kind", ARCHIVES)
def test_a_chart_that_unpacks_to_too_much_is_refused(kind: str) -> None:
    data = ARCHIVES[kind]()
    assert_refused(lambda: read_archive(data))


def test_a_stored_record_that_unpacks_to_too_much_is_refused() -> None:
    packed = zstandard.compress(bytes(33 << 20))
    assert_refused(lambda: bounded_zstd.decompress(packed))


def test_the_manifests_of_a_folder_and_their_variables_share_the_limit(tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / f"{name}.yaml").write_text(f"kind: K\na: &a {LONG}\nb: [{'*a,' * 500}]")
    assert_refused(limit_total_document_size()(lambda: list(read_documents(str(tmp_path)))))
    assert_refused(limit_total_document_size()(lambda: substitute_variables(["x${A}"] * 1000, {"A": LONG})))


def test_the_templates_of_a_source_share_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(template_files, "MAX_SOURCE_BYTES", len(LONG))
    for name in "ab":
        (tmp_path / f"{name}.yaml").write_text(LONG)
    with pytest.raises(OSError, match="exceed the limit"):
        template_files.read_templates(tmp_path)


def test_a_node_refuses_a_container_whose_secret_references_expand_too_much(tmp_path: Path) -> None:
    """The secret may have grown since the API accepted the app."""
    file = tmp_path / "env"
    file.write_bytes(msgspec.json.encode({"HIVEMIND_SECRET_A": LONG}))
    spec = ContainerSpec(name="web", image="i", command=("x$(HIVEMIND_SECRET_A)",) * 1000, env_file=str(file))
    with pytest.raises(InvalidSpec, match="16 MiB"):
        with_env_file(spec)


def test_a_long_header_is_refused_before_it_is_read() -> None:
    stream = io.BytesIO(long_header(2 << 20))
    with pytest.raises(tarfile.ReadError, match="limit of 1 MiB"):
        tarfile.open(fileobj=stream, mode="r|", tarinfo=SizeLimitedTarInfo)  # noqa: SIM115
    assert stream.tell() < 1 << 20


@pytest.mark.slow
async def test_template_output_is_limited_before_the_daemon_gets_it() -> None:
    chart = make_archive({"templates/NOTES.txt": '{{ repeat 20000000 "x" }}'})
    with pytest.raises(ChartError, match="the rendered chart has more than 16 MiB"):
        await render_in_child_process(
            ChartRenderRequest(archive=chart, values={}, name="r", namespace="default", revision=1)
        )


@pytest.mark.slow
@given(
    st.lists(st.sampled_from(["a", "b", "/", "*", "**", "?", "[a/]"]), min_size=1, max_size=6),
    st.text("ab/", max_size=8),
)
def test_patterns_match_alike_without_backtracking(parts: list[str], path: str) -> None:
    patterns = PathPatterns(["".join(parts)])
    expected = patterns.match(path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(path_patterns, "_MAX_BACKTRACKING", 0)
        assert patterns.match(path) is expected


def test_a_pattern_with_many_stars_terminates() -> None:
    patterns = PathPatterns(["*a" * 40 + "*b"])
    assert (patterns.match("a" * 200), patterns.match("a" * 200 + "b")) == (False, True)
