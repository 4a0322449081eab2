"""Tests builds whose base images come from a registry that requires Bearer tokens, as Docker Hub does."""

import ctypes
import gzip
import json
import os
import platform
import secrets
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest

from tests.compared.build_forms import FORMS, make_files
from tests.e2e.lab_cluster import LabCluster
from tests.lab.engines import RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.support.cli import command_line
from tests.support.docker_registry import DockerRegistry
from tests.support.images import busybox_layer, image_config
from tests.support.stack_site import write_files

pytestmark = [pytest.mark.lab, pytest.mark.soak]
_NEW_NETWORK = 0x40000000
_OCI = "application/vnd.oci.image"


@contextmanager
def enter_network(host):
    """Give this thread, and the threads and processes that it starts, the loopback of `host`."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as own, open(f"/proc/{host.init_pid()}/ns/net") as other:
        assert libc.setns(other.fileno(), _NEW_NETWORK) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(own.fileno(), _NEW_NETWORK) == 0, os.strerror(ctypes.get_errno())


@pytest.fixture(scope="module", params=["installed", "docker-28", "docker-28-containerd"])
def site(request, tmp_path_factory):
    if request.param != "installed" and (reason := why_no_releases()):
        pytest.skip(reason)
    folder, context = tmp_path_factory.mktemp("site"), tmp_path_factory.mktemp("context")
    # Padded, because containerd does not download a layer that it has unpacked already, as that of busybox:local.
    layer = busybox_layer() + bytes(1024)
    packed = gzip.compress(layer, 1)
    with ExitStack() as stack:
        lab = stack.enter_context(Lab(1, release=RELEASES[request.param]))
        with enter_network(lab.host(1)):
            registry = stack.enter_context(DockerRegistry(folder, tokens=True))
        cluster = stack.enter_context(LabCluster(lab, data_dir=folder / "cluster"))
        run = command_line(cluster, 1)

        def put(name, word, architecture="", **process):
            config = image_config(layer, {"Env": ["PATH=/bin", f"WORD={word}"], **process}, architecture=architecture)
            blobs = (f"{_OCI}.config.v1+json", config), (f"{_OCI}.layer.v1.tar+gzip", packed)
            return registry.put_artifact(name, *blobs)

        def publish(name, word, architectures=(), **process):
            """All architectures get this machine's busybox, so they run without an emulator."""
            with enter_network(lab.host(1)):
                if architectures:
                    registry.put_index(name, {each: put(name, f"{word}-{each}", each) for each in architectures})
                else:
                    put(name, word, **process)
            return f"{registry.host}/{name}"

        def build(dockerfile, *options, tag="app:1"):
            (context / "Dockerfile").write_text(dockerfile)
            return run("image", "build", "-t", tag, *options, str(context))

        registry.set_password("ann", "secret")
        login = run(
            "registry", "login", f"{registry.host}/team", "-n", "shop", "-u", "ann", "--password-stdin", stdin="secret"
        )
        assert login.exit_code == 0, login.output
        yield SimpleNamespace(publish=publish, build=build, run=run, host=lab.host(1))


def assert_built(result, word=""):
    assert result.exit_code == 0, result.output
    assert word in result.output


_ON_AMD64 = pytest.mark.skipif(platform.machine() != "x86_64", reason="the test's images are for an amd64 machine")
_SHOW = "RUN echo is-$WORD"
_USES = {
    "from": "FROM {image}\nRUN true",
    "arg": "ARG BASE\nARG GIVEN=1\nFROM ${{GIVEN:+$BASE}}\nRUN true",
    "copy": "FROM busybox:local\nCOPY --from={image} /bin/busybox /other",
    "mount": "FROM busybox:local\nRUN --mount=from={image},target=/other ls /other/bin/busybox",
}


@pytest.mark.parametrize("use", _USES)
@pytest.mark.parametrize("owner", ["library", "team"], ids=["public", "private"])
def test_a_base_image_is_pulled_for_every_form_of_reference(site, owner, use):
    image = site.publish(f"{owner}/{use}:1", secrets.token_hex(4))
    assert_built(site.build(_USES[use].format(image=image), "-n", "shop", "--build-arg", f"BASE={image}"))


@pytest.mark.parametrize("owner", ["library", "team"], ids=["public", "private"])
def test_the_pull_option_gets_the_newer_base_image(site, owner):
    image = site.publish(f"{owner}/newer:1", "old")
    assert_built(site.build(f"FROM {image}\n{_SHOW}", "-n", "shop"), "is-old")
    site.publish(f"{owner}/newer:1", "new")
    assert_built(site.build(f"FROM {image}\n{_SHOW}", "-n", "shop", "--pull"), "is-new")


@pytest.mark.parametrize("owner", ["library", "team"], ids=["public", "private"])
def test_the_frontend_is_fetched_and_run(site, owner):
    frontend = site.publish(f"{owner}/frontend:1", owner, Entrypoint=["/bin/sh", "-c", "exit 43"])
    assert "exit code: 43" in site.build(f"# syntax={frontend}\nFROM busybox:local", "-n", "shop").output


def test_another_namespace_cannot_build_on_a_private_base(site):
    image = site.publish("team/guarded:1", "private")
    assert_built(site.build(f"FROM {image}\n{_SHOW}", "-n", "shop"), "is-private")
    for dockerfile in (*_USES.values(), "FROM ${{TARGETOS:+{image}}}", "# syntax={image}\nFROM busybox:local"):
        text = f"{dockerfile.format(image=image)}\n{_SHOW}"
        result = site.build(text, "-n", "blog", "--build-arg", f"BASE={image}")
        assert result.exit_code != 0, text
        assert "no access" in result.output
        assert "is-private" not in result.output


def test_the_clusters_image_wins_over_a_registrys(site):
    image, other = site.publish("library/both:1", "registry"), site.publish("library/beside:1", "beside")
    assert_built(site.build(f"FROM {image}\n{_SHOW}", "-n", "blog"), "is-registry")
    assert_built(site.build("FROM busybox:local\nENV WORD=cluster", "-n", "shop", tag=image))
    for options in ((), ("--pull",)):
        text = f"FROM {image}\nCOPY --from={other} /bin/busybox /other\n{_SHOW}"
        assert_built(site.build(text, "-n", "shop", "--no-cache", *options), "is-cluster")


def test_steps_get_all_extra_hosts_and_the_session_survives_the_engines_checks(site, tmp_path):
    """The engine checks a session every 5 s, and ends it at the second failure."""
    (tmp_path / "Dockerfile").write_text("FROM busybox:local\nRUN sleep 11; grep test /etc/hosts")
    hosts = "['one.test:192.0.2.1', 'two.test:192.0.2.2']"
    service = f"{{build: {{context: ., extra_hosts: {hosts}}}, command: sleep 600}}"
    (tmp_path / "compose.yaml").write_text(f"services: {{web: {service}}}")
    result = site.run("stack", "deploy", "hosts", "-f", str(tmp_path / "compose.yaml"))
    assert_built(result, "192.0.2.1")
    assert "192.0.2.2" in result.output
    assert "session" not in result.output


@_ON_AMD64
@pytest.mark.parametrize("owner", ["library", "team"], ids=["public", "private"])
def test_a_base_for_another_platform_does_not_replace_the_nodes_own(site, owner):
    image = site.publish(f"{owner}/two:1", owner, ["amd64", "arm64"])
    tool = site.publish(f"{owner}/tool:1", f"{owner}-tool", ["amd64", "arm64"])
    tools = f"FROM --platform=$BUILDPLATFORM {tool} AS tool\n{_SHOW} | tee /word"
    text = f"{tools}\nFROM {image}\nCOPY --from=tool /word /\n{_SHOW}"
    result = site.build(text, "-n", "shop", "--platform", "linux/arm64")
    assert_built(result, f"is-{owner}-arm64")
    assert f"is-{owner}-tool-amd64" in result.output
    assert "arm64" not in site.host.docker("image", "inspect", "--format", "{{.Architecture}}", image, check=False)
    assert_built(site.build(f"FROM {image}\n{_SHOW}", "-n", "shop"), f"is-{owner}-amd64")


@_ON_AMD64
def test_an_image_without_the_nodes_platform_is_pulled_for_one_that_it_runs(site):
    image = site.publish("library/small:1", "for", ["386", "s390x"])
    deployed = site.run("run", "--name", "small", image, "--", "sh", "-c", "echo is-$WORD; sleep 600")
    assert deployed.exit_code == 0, deployed.output
    assert "is-for-386" in site.run("logs", "small").output
    refused = site.run("image", "pull", site.publish("library/large:1", "for", ["mips64"]))
    assert "is made for mips64" in refused.output


def test_sessions_and_identical_images_work_on_each_engine(site, tmp_path):
    def deploy():
        done = site.run("stack", "deploy", "-f", str(tmp_path / "compose.yaml"))
        assert done.exit_code == 0, done.output
        held = json.loads(site.run("image", "held", "-n", "forms", "-o", "json").stdout)
        return done.output, {row["name"]: row["digest"] for row in held}

    names = ("wildcards", "secrets-file", "ssh-map", "contexts-folder")
    write_files(tmp_path, make_files("forms", {name: FORMS[name] for name in names}))
    digests = deploy()[1]
    (tmp_path / "app/unused").touch()
    output, again = deploy()
    assert ("building" in output, len(again), again) == (True, len(names), digests)
    assert "building" not in deploy()[0]
    assert "hivemind-context" not in site.host.docker("images")
