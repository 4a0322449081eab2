"""Tests running a node as a container on its machine's engine, with the commands of the page "Installation".

The base image is made from the Debian of tests/lab, since the machines do not reach a registry. Its apt has the
packages in its cache.
"""

import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.installing import ROOT, build_package, typed
from tests.lab.debian import DebianLab, Machine, shared_root
from tests.support.images import write_busybox_archive

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(3600)]
RUN = """docker run -d --name hivemind --restart unless-stopped --privileged --network host --pid host \\
    --cgroupns host -v /run/docker.sock:/run/docker.sock -v /run/hivemind:/run/hivemind:rshared \\
    -v /etc/hivemind:/etc/hivemind -v /var/lib/hivemind:/var/lib/hivemind hivemind"""
ALL_CAPABILITIES = (1 << 41) - 1
SYS_RESOURCE = 1 << 24
UNCONFINED = " ".join(f"--security-opt {kind}=unconfined" for kind in ("apparmor", "seccomp", "systempaths"))
NEARLY_PRIVILEGED = f"--cap-add ALL --cap-drop SYS_RESOURCE {UNCONFINED}"
"""For Docker 20.10, whose ALL includes capabilities that this machine lacks."""
NOT_IN_IMAGE = (
    "var/cache/apt/archives/docker*",
    "var/cache/apt/archives/containerd*",
    "usr/share/doc",
    "usr/share/man",
)


@pytest.fixture(scope="module")
def package() -> Path:
    return build_package()


@pytest.fixture(scope="module")
def lab(package: Path) -> Iterator[DebianLab]:
    with DebianLab(2) as lab:
        yield lab


def import_base(machine: Machine) -> None:
    left_out = [f"--exclude=./{path}" for path in NOT_IN_IMAGE]
    with subprocess.Popen(["tar", "-C", shared_root(), *left_out, "-c", "."], stdout=subprocess.PIPE) as tar:
        subprocess.run(machine.argv(["docker", "import", "-", "debian:12-slim"]), stdin=tar.stdout, check=True)
    assert tar.returncode == 0


def start_node_container(machine: Machine) -> None:
    """By the page's command. On machines that lack a capability, such as some containers, no engine can give it."""
    (bounds,) = (line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("CapBnd"))
    lacking = ALL_CAPABILITIES & ~int(bounds.split()[1], 16)
    assert lacking in (0, SYS_RESOURCE)
    typed(machine, RUN, **({"--privileged": NEARLY_PRIVILEGED} if lacking else {}))


def test_containerized_nodes_can_run_apps(package: Path, lab: DebianLab, tmp_path: Path) -> None:
    first, second = lab.machines
    for machine in lab.machines:
        machine.shell("apt-get install -y docker.io")
    import_base(first)
    first.shell("mkdir dist scripts")
    first.copy(package, "/root/dist")
    first.copy(ROOT / "scripts/Dockerfile", "/root/scripts")
    typed(first, "docker build -t hivemind -f scripts/Dockerfile dist")
    first.shell("docker save hivemind -o /root/hivemind.tar")
    second.copy(first.root / "root/hivemind.tar", "/root")
    second.shell("docker load -i hivemind.tar")

    start_node_container(first)
    command = "docker exec -i hivemind hivemind"
    first.shell(f"{command} wait --nodes 1")
    password = typed(first, "docker logs hivemind | grep password").split()[-1]
    first.shell(f"{command} login --password {password}")
    token = first.shell(f"{command} cluster token").split()[-1]
    second.shell(f"mkdir -p /etc/hivemind && echo 'join: {first.address}\ntoken: {token}' > /etc/hivemind/config.yaml")
    start_node_container(second)
    first.shell(f"{command} wait --nodes 2")

    archive = write_busybox_archive(tmp_path)
    for machine in lab.machines:
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
    first.shell(f"{command} run --name web --replicas 2 --publish 8080:80 busybox:local httpd -f -p 80 -h /etc")
    started = first.shell("docker ps -q --filter name=web")
    assert started
    for machine in lab.machines:
        assert fetch_hostname(machine)

    # A new daemon container finds the replicas of the old one.
    first.shell("docker rm -f hivemind")
    assert fetch_hostname(second)
    start_node_container(first)
    first.shell(f"{command} wait --nodes 2")
    assert first.shell("docker ps -q --filter name=web") == started
    assert fetch_hostname(first)


def fetch_hostname(machine: Machine) -> bytes:
    with urllib.request.urlopen(f"http://{machine.address}:8080/hostname", timeout=20) as answer:
        return bytes(answer.read())
