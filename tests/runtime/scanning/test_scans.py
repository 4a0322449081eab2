"""Trivy finds in images what Debian's changelogs say, and an answer tells what it is based on."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import DeployApp, FoundCluster
from consensus.log.features import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.image_scan import Severity
from runtime.engine.base import ImageRef
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ImageNotFound
from runtime.engine.registry_login import RegistryLogin
from runtime.scanning import node as scanning
from runtime.scanning.database import OFF, VulnerabilityDatabase
from runtime.scanning.messages import ImageNotScanned, ScannerMissing, ScanReport, ScanRequest
from runtime.scanning.node import NodeScans
from runtime.scanning.packages import PackageLists
from runtime.scanning.running import RunningScans
from runtime.scanning.trivy import MEMORY_LIMIT_KB, Trivy
from runtime.tasks.image_pulls import ImagePulls, ImageRequest, PullSource
from tests.consensus.making import ADMIN, CLUSTER
from tests.runtime.local_cluster import NODE, LocalCluster
from tests.support.debian_images import ADVISORIES, FIXED, VULNERABLE, debian_archive
from tests.support.engine_api import EngineApi
from tests.support.trivy import VARIABLE
from tests.support.trivy_db import Advisory, write_trivy_db

NOW_S = 1_750_000_000.0
LOGIN = RegistryLogin(place="127.0.0.1", username="node", password="", source="")
pytestmark = [pytest.mark.docker, pytest.mark.trivy]


class Bench:
    """The scans of a node whose engine has both images of `debian_images`."""

    def __init__(self, folder: Path, docker_host: str) -> None:
        self.cluster = LocalCluster()
        self.engine = DockerEngine(Docker(docker_host))
        self.trivy = Trivy(os.environ[VARIABLE], folder)
        self.database = VulnerabilityDatabase(self.trivy, OFF, now_s=lambda: NOW_S)
        self.scans = NodeScans(
            self.engine,
            ImagePulls(self.engine, parallel_pulls=1),
            self.trivy,
            self.database,
            PackageLists(folder / "packages"),
            self.cluster,
            node_id=NODE,
            now_s=lambda: NOW_S,
        )

    def write_database(self, updated_s: float = NOW_S, **more: Advisory) -> None:
        glibc = {**ADVISORIES["debian 12"]["glibc"], **{name.replace("_", "-"): one for name, one in more.items()}}
        advisories = {"debian 12": {**ADVISORIES["debian 12"], "glibc": glibc}}
        write_trivy_db(self.trivy.folder, advisories, updated=datetime.fromtimestamp(updated_s, UTC))

    async def scan(self, image: str) -> ScanReport:
        return await self.scans.scan(ScanRequest(image=image, namespace="default"))


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    """Closed to others, as a daemon's is."""
    tmp_path.chmod(0o700)
    (tmp_path / "trivy").mkdir()
    return tmp_path


@pytest.fixture
async def bench(data_dir: Path, docker_host: str) -> AsyncIterator[Bench]:
    api = EngineApi(docker_host)
    for name in (VULNERABLE, FIXED):
        if not api.has_image(name):
            api.load_image(debian_archive(name))
    made = Bench(data_dir / "trivy", docker_host)
    await made.cluster.do(FoundCluster(cluster=replace(CLUSTER, feature_level=LEVEL), admin=ADMIN))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.scans.run)
        yield made
        nursery.cancel_scope.cancel()
    await made.engine.aclose()


async def test_the_updates_of_debian_make_the_difference(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.write_database()
    report = await bench.scan(VULNERABLE)
    assert [(one.id, one.severity, one.package, one.version, one.fixed_version) for one in report.vulnerabilities] == [
        ("CVE-2025-4802", Severity.HIGH, "libc6", "2.36-9+deb12u9", "2.36-9+deb12u11"),
        ("CVE-2025-0395", Severity.MEDIUM, "libc6", "2.36-9+deb12u9", "2.36-9+deb12u10"),
        ("CVE-2023-45853", Severity.LOW, "zlib1g", "1:1.2.13.dfsg-1", ""),
    ]
    assert (report.scan.system, report.scan.packages, report.warnings) == ("debian 12.11", 2, [])
    assert [one.id for one in (await bench.scan(FIXED)).vulnerabilities] == ["CVE-2023-45853"]
    assert {scan.image for scan in bench.cluster.fsm.state.image_scans.values()} == {VULNERABLE, FIXED}

    # The image is read once. A newer database is matched with the same packages.
    monkeypatch.setattr(scanning, "READ_TIMEOUT_S", 0.0)
    bench.write_database(NOW_S + 60, CVE_2026_0861=Advisory("critical", fixed="2.36-9+deb12u14"))
    assert (await bench.scan(FIXED)).vulnerabilities[0].id == "CVE-2026-0861"
    assert not list(bench.trivy.folder.glob("work-*"))


async def test_running_images_are_scanned_again_after_an_update_of_the_database(bench: Bench) -> None:
    fsm = bench.cluster.fsm
    running = RunningScans(bench.scans, bench.database, fsm, node_id=NODE, caught_up=bench.cluster.caught_up)
    bench.write_database()
    await bench.scan(FIXED)
    await bench.cluster.do(DeployApp(AppSpec(name="web", image=FIXED)))
    await running.look()
    (scan,) = fsm.state.image_scans.values()
    assert scan.later == []
    bench.write_database(NOW_S + 60, CVE_2026_0861=Advisory("critical", fixed="2.36-9+deb12u14"))
    await running.look()
    (scan,) = fsm.state.image_scans.values()
    assert scan.later == ["CVE-2026-0861"]


async def test_the_answer_says_what_is_missing(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ScannerMissing, match=r"there is no vulnerability database; .* copy trivy.db and metadata.json"):
        await bench.scan(VULNERABLE)
    bench.write_database(NOW_S - 12 * 86400)
    assert (await bench.scan(VULNERABLE)).warnings == ["the vulnerability database is 12 days old"]
    bench.trivy._offline = None
    monkeypatch.setenv("PATH", "")
    warnings = (await bench.scan("busybox:local")).warnings
    assert warnings[1] == "Trivy could use the network of its node: the program unshare of util-linux is missing"
    assert warnings[2].startswith("no packages were recognised")


async def test_an_image_that_no_registry_has_is_named(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    async def ensure(request: ImageRequest, on_progress: object) -> ImageRef:
        raise ImageNotFound(f"{request.image} is in no registry")

    bench.write_database()
    monkeypatch.setattr(bench.scans._pulls, "ensure", ensure)
    with pytest.raises(ImageNotScanned, match="image web:none: web:none is in no registry"):
        await bench.scan("web:none")
    bench.trivy._program = "no-such-trivy"
    with pytest.raises(ScannerMissing, match=r"install Trivy \(https://trivy.dev\)"):
        await bench.scan(VULNERABLE)


async def test_the_copy_that_the_cluster_holds_is_scanned(bench: Bench) -> None:
    """Under the name that it has on the engine, where `web:1` does not exist."""

    class Held:
        def name(self, image: str, namespace: str) -> str | None:
            return VULNERABLE if (image, namespace) == ("web:1", "shop") else None

        def find(self, image: str, namespace: str) -> PullSource | None:
            name = self.name(image, namespace)
            return None if name is None else PullSource(name, LOGIN)

    bench.write_database()
    bench.scans._pulls = ImagePulls(bench.engine, source=Held(), parallel_pulls=1)
    request = ScanRequest(image="web:1", namespace="shop")
    assert (await bench.scans.offer(request)).image_id
    assert not (await bench.scans.offer(replace(request, namespace="default"))).image_id
    report = await bench.scans.scan(request)
    assert (report.scan.image, report.vulnerabilities[0].id) == ("web:1", "CVE-2025-4802")


async def test_trivy_has_few_rights_and_ends_in_time(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.write_database()
    program = Path(tempfile.mkdtemp()) / "trivy"
    program.parent.chmod(0o755)
    links = "$(tail -n +3 /proc/net/dev | cut -d: -f1 | xargs)"
    program.write_text(f"#!/bin/sh\necho user $(id -u), $(ulimit -v) KB, {links} >&2; touch here || exit 2; exit 1\n")
    program.chmod(0o755)
    monkeypatch.setattr(bench.trivy, "_program", str(program))
    user = 65534 if os.geteuid() == 0 else os.geteuid()
    with pytest.raises(ImageNotScanned, match=f"Trivy failed: user {user}, {MEMORY_LIMIT_KB} KB, lo$"):
        await bench.scan(VULNERABLE)
    program.write_text("#!/bin/sh\nexec sleep 100\n")
    monkeypatch.setattr(scanning, "READ_TIMEOUT_S", 0.2)
    with pytest.raises(ImageNotScanned, match=r"longer than 0.2 s"):
        await bench.scan(VULNERABLE)
    shutil.rmtree(program.parent)
