"""Tests Trivy scans against Debian's changelogs, and the reporting of what a scan is based on."""

import errno
import io
import os
import re
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import DeployApp
from consensus.model.app_spec import AppSpec
from consensus.model.image_scan import Severity
from runtime.container_access import ImageNotScanned, ScannerMissing
from runtime.engine.base import ImageRef
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ImageNotFound
from runtime.engine.registry_login import RegistryLogin
from runtime.images.image_pulls import ImagePuller, ImageRequest, PullSource
from runtime.scanning import node_scanner as scanning
from runtime.scanning.messages import ScanReport, ScanRequest
from runtime.scanning.node_scanner import NodeImageScanner
from runtime.scanning.package_list_cache import PackageListCache
from runtime.scanning.running_images import RunningImageScanner
from runtime.scanning.trivy import MEMORY_LIMIT_KB, Trivy
from runtime.scanning.trivy_cache_dir import JAVA, VULNERABILITIES, create_temp_cache_dir
from runtime.scanning.trivy_databases import OFF, JavaDatabase, VulnerabilityDatabase
from tests.runtime.local_cluster import NODE, LocalCluster
from tests.support import java_images
from tests.support.debian_images import ADVISORIES, FIXED, VULNERABLE, debian_archive
from tests.support.engine_api import EngineApi
from tests.support.java_images import GHOSTCAT, LOG4SHELL, SPRING4SHELL, SPRING_APP
from tests.support.registry import Registry
from tests.support.trivy import VARIABLE
from tests.support.trivy_db import Advisory, write_trivy_db

NOW_S = 1_750_000_000.0
LOGIN = RegistryLogin(place="127.0.0.1", username="node", password="", source="")
pytestmark = [pytest.mark.docker, pytest.mark.trivy]


class Harness:
    """The scans of a node whose engine has both images of `debian_images`."""

    def __init__(self, folder: Path, docker_host: str) -> None:
        self.cluster = LocalCluster()
        self.engine = DockerEngine(Docker(docker_host))
        self.trivy = Trivy(os.environ[VARIABLE], folder)
        self.database = VulnerabilityDatabase(self.trivy, OFF, now_s=lambda: NOW_S)
        self.scans = NodeImageScanner(
            self.engine,
            ImagePuller(self.engine, parallel_pulls=1),
            self.trivy,
            self.database,
            JavaDatabase(self.trivy, OFF, now_s=lambda: NOW_S),
            PackageListCache(folder / "packages"),
            self.cluster,
            node_id=NODE,
            now_s=lambda: NOW_S,
            feature_level=lambda: self.cluster.fsm.state.feature_level,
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
async def harness(data_dir: Path, docker_host: str) -> AsyncIterator[Harness]:
    api = EngineApi(docker_host)
    for name in (VULNERABLE, FIXED):
        if not api.has_image(name):
            api.load_image(debian_archive(name))
    made = Harness(data_dir / "trivy", docker_host)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.scans.run)
        yield made
        nursery.cancel_scope.cancel()
    await made.engine.aclose()


async def test_debian_updates_change_the_findings(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.write_database()
    report = await harness.scan(VULNERABLE)
    assert [(one.id, one.severity, one.package, one.version, one.fixed_version) for one in report.vulnerabilities] == [
        ("CVE-2025-4802", Severity.HIGH, "libc6", "2.36-9+deb12u9", "2.36-9+deb12u11"),
        ("CVE-2025-0395", Severity.MEDIUM, "libc6", "2.36-9+deb12u9", "2.36-9+deb12u10"),
        ("CVE-2023-45853", Severity.LOW, "zlib1g", "1:1.2.13.dfsg-1", ""),
    ]
    assert (report.scan.system, report.scan.packages, report.warnings) == ("debian 12.11", 2, [])
    assert [one.id for one in (await harness.scan(FIXED)).vulnerabilities] == ["CVE-2023-45853"]
    assert {scan.image for scan in harness.cluster.fsm.state.image_scans.values()} == {VULNERABLE, FIXED}

    # The image is read once. A newer database is matched with the same packages.
    monkeypatch.setattr(scanning, "READ_TIMEOUT_S", 0.0)
    harness.write_database(NOW_S + 60, CVE_2026_0861=Advisory("critical", fixed="2.36-9+deb12u14"))
    assert (await harness.scan(FIXED)).vulnerabilities[0].id == "CVE-2026-0861"
    assert not list(harness.trivy.folder.glob("work-*"))


@pytest.fixture
def spring_image(harness: Harness, docker_host: str, monkeypatch: pytest.MonkeyPatch) -> Harness:
    """The engine also has a Spring application, whose vulnerabilities the database knows."""
    EngineApi(docker_host).load_image(java_images.spring_archive())
    write_trivy_db(harness.trivy.folder, java_images.ADVISORIES, updated=datetime.fromtimestamp(NOW_S, UTC))
    monkeypatch.setattr(JavaDatabase, "_needed_bytes", 0)
    return harness


async def test_java_archives_are_identified_or_reported(spring_image: Harness, tmp_path: Path, monkeypatch) -> None:
    with Registry() as registry:
        now_s = NOW_S
        spring_image.scans._java = JavaDatabase(
            spring_image.trivy, f"{registry.host}/trivy-java-db:1", now_s=lambda: now_s
        )
        await spring_image.scan(VULNERABLE)
        assert not registry.asked, "only images with Java archives need the download"

        report = await spring_image.scan(SPRING_APP)
        assert [one.id for one in report.vulnerabilities] == [LOG4SHELL]
        assert report.warnings[0] == (
            "6 Java archives were not identified for lack of the Java database, such as app.jar, own-1.jar,"
            " spring-beans-5.3.17.jar, tomcat-embed-core-9.0.30.jar, torn.jar"
        )
        assert re.match(r"there is no Java database: Trivy failed: .*--trivy-java-db-repository", report.warnings[1])
        assert spring_image.cluster.fsm.state.image_scans[report.scan.key].is_partial

        java_images.write_java_db(tmp_path / "published", updated=datetime.fromtimestamp(NOW_S + 1, UTC))
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz") as tar:
            for path in (tmp_path / "published").iterdir():
                tar.add(path, path.name)
        layer = "application/vnd.aquasec.trivy.javadb.layer.v1.tar+gzip"
        registry.push_artifact("trivy-java-db:1", layer, packed.getvalue(), title="javadb.tar.gz")
        now_s += 3600
        report = await spring_image.scan(SPRING_APP)
    assert {one.id for one in report.vulnerabilities} == {LOG4SHELL, SPRING4SHELL, GHOSTCAT}
    assert report.warnings == ["4 Java archives were not identified: app.jar, own-1.jar, torn.jar, x.war"]
    stored = spring_image.cluster.fsm.state.image_scans[report.scan.key]
    assert (stored.is_partial, stored.later) == (False, [GHOSTCAT, SPRING4SHELL])

    # The database is newer than the image, so neither is fetched again.
    now_s += 30 * 86400
    monkeypatch.setattr(scanning, "READ_TIMEOUT_S", 0.0)
    assert (await spring_image.scan(SPRING_APP)).warnings == report.warnings


async def test_a_java_database_copied_to_another_disk_works_during_an_upgrade(
    spring_image: Harness, monkeypatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    java_images.write_java_db(spring_image.trivy.folder / JAVA.name, updated=datetime.fromtimestamp(NOW_S, UTC))
    monkeypatch.setattr(Path, "hardlink_to", refuse)
    spring_image.scans._feature_level = lambda: 3
    report = await spring_image.scan(SPRING_APP)
    assert SPRING4SHELL in [one.id for one in report.vulnerabilities]
    assert report.warnings[0].startswith("4 Java archives")
    assert spring_image.cluster.fsm.state.image_scans[report.scan.key].unidentified is None
    async with create_temp_cache_dir(spring_image.trivy.folder, with_java=True) as left_by_a_crash:
        await Trivy(None, spring_image.trivy.folder / "other").remove_leftover_files()
        assert left_by_a_crash.exists()
        await spring_image.trivy.remove_leftover_files()
        assert not left_by_a_crash.exists()


async def test_the_reason_of_a_failure_has_no_debug_log(data_dir: Path) -> None:
    trivy = Trivy(os.environ[VARIABLE], data_dir / "trivy")
    async with trivy.open_work_directory() as place:
        with pytest.raises(ImageNotScanned, match=r"^Trivy failed: unable to initialize .* open none\.tar") as failed:
            await trivy.list_packages(place, "none.tar", with_java=False, timeout_s=600)
    assert "DEBUG" not in str(failed.value)
    assert ".go:" not in str(failed.value)


async def test_trivys_default_five_minute_timeout_never_applies(data_dir: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        program = Path(folder) / "trivy"
        program.write_text('#!/bin/sh\necho "$@" >&2; exit 1\n')
        program.chmod(0o755)
        trivy = Trivy(str(program), data_dir / "trivy")
        async with trivy.open_work_directory() as place:
            for run in (
                lambda: trivy.list_packages(place, "image.tar", with_java=False, timeout_s=900),
                lambda: trivy.find_vulnerabilities(place, b"", timeout_s=900),
                lambda: trivy.download_database(place, VULNERABILITIES, None, timeout_s=900),
                lambda: trivy.download_database(place, JAVA, None, timeout_s=900),
            ):
                with pytest.raises(ImageNotScanned, match=r" --timeout 960s$"):
                    await run()


async def test_running_images_are_scanned_again_after_an_update_of_the_database(harness: Harness) -> None:
    fsm = harness.cluster.fsm
    running = RunningImageScanner(
        harness.scans, harness.database, fsm, node_id=NODE, caught_up=harness.cluster.caught_up
    )
    harness.write_database()
    await harness.scan(FIXED)
    await harness.cluster.do(DeployApp(AppSpec(name="web", image=FIXED)))
    await running.scan_due_images()
    (scan,) = fsm.state.image_scans.values()
    assert scan.later == []
    harness.write_database(NOW_S + 60, CVE_2026_0861=Advisory("critical", fixed="2.36-9+deb12u14"))
    await running.scan_due_images()
    (scan,) = fsm.state.image_scans.values()
    assert scan.later == ["CVE-2026-0861"]


async def test_the_response_reports_what_is_missing(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ScannerMissing, match=r"there is no vulnerability database; .* copy trivy.db and metadata.json"):
        await harness.scan(VULNERABLE)
    harness.write_database(NOW_S - 12 * 86400)
    assert (await harness.scan(VULNERABLE)).warnings == ["the vulnerability database is 12 days old"]
    harness.trivy._offline = None
    monkeypatch.setenv("PATH", "")
    warnings = (await harness.scan("busybox:local")).warnings
    assert warnings[1] == "Trivy could use the network of its node: the program unshare of util-linux is missing"
    assert warnings[2].startswith("no packages were recognised")


async def test_an_image_that_no_registry_has_is_reported(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    async def ensure(request: ImageRequest, on_progress: object) -> ImageRef:
        raise ImageNotFound(f"{request.image} is in no registry")

    harness.write_database()
    monkeypatch.setattr(harness.scans._pulls, "ensure", ensure)
    with pytest.raises(ImageNotScanned, match="image web:none: web:none is in no registry"):
        await harness.scan("web:none")
    harness.trivy._program = "no-such-trivy"
    with pytest.raises(ScannerMissing, match=r"install Trivy \(https://trivy.dev\)"):
        await harness.scan(VULNERABLE)


async def test_the_copy_that_the_cluster_holds_is_scanned(harness: Harness) -> None:
    """Under the name that it has on the engine, where `web:1` does not exist."""

    class Held:
        def name(self, image: str, namespace: str) -> str | None:
            return VULNERABLE if (image, namespace) == ("web:1", "shop") else None

        def find(self, image: str, namespace: str) -> PullSource | None:
            name = self.name(image, namespace)
            return None if name is None else PullSource(name, LOGIN)

    harness.write_database()
    harness.scans._pulls = ImagePuller(harness.engine, source=Held(), parallel_pulls=1)
    request = ScanRequest(image="web:1", namespace="shop")
    assert (await harness.scans.offer(request)).image_id
    assert not (await harness.scans.offer(replace(request, namespace="default"))).image_id
    report = await harness.scans.scan(request)
    assert (report.scan.image, report.vulnerabilities[0].id) == ("web:1", "CVE-2025-4802")


async def test_trivy_runs_unprivileged_and_with_a_timeout(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.write_database()
    program = Path(tempfile.mkdtemp()) / "trivy"
    program.parent.chmod(0o755)
    links = "$(tail -n +3 /proc/net/dev | cut -d: -f1 | xargs)"
    program.write_text(f"#!/bin/sh\necho user $(id -u), $(ulimit -v) KB, {links} >&2; touch here || exit 2; exit 1\n")
    program.chmod(0o755)
    monkeypatch.setattr(harness.trivy, "_program", str(program))
    user = 65534 if os.geteuid() == 0 else os.geteuid()
    with pytest.raises(ImageNotScanned, match=f"Trivy failed: user {user}, {MEMORY_LIMIT_KB} KB, lo$"):
        await harness.scan(VULNERABLE)
    program.write_text("#!/bin/sh\nexec sleep 100\n")
    monkeypatch.setattr(scanning, "READ_TIMEOUT_S", 0.2)
    with pytest.raises(ImageNotScanned, match=r"longer than 0.2 s"):
        await harness.scan(VULNERABLE)
    shutil.rmtree(program.parent)
