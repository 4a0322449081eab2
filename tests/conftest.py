"""What all tests share: which of them can run on this machine, and what they run on."""

import inspect
import os
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import hypothesis
import pytest
import structlog

from consensus.replica import fingerprint, snapshot
from consensus.replica.fingerprint import encode_row
from tests.lab.lab import why_no_lab
from tests.support import waiting
from tests.support.browser import why_no_browser
from tests.support.buildx import why_no_buildx
from tests.support.built_once import share_builds
from tests.support.cluster import Cluster
from tests.support.debian_programs import link_program
from tests.support.durations import DurationReport
from tests.support.early_failures import EarlyFailures
from tests.support.engine_api import EngineApi
from tests.support.garbage import RareCollections
from tests.support.gitea import Gitea, run_gitea, why_no_gitea
from tests.support.go import why_no_go
from tests.support.haproxy import why_no_haproxy
from tests.support.images import BUSYBOX_IMAGE, BusyboxMissing, busybox_archive, find_busybox
from tests.support.keepalived import why_no_keepalived
from tests.support.knot import why_no_lego
from tests.support.leaked_processes import LeakedProcesses
from tests.support.measurements import VARIABLE, register_measurements
from tests.support.orderly_end import OrderlyEnd
from tests.support.pebble import why_no_pebble
from tests.support.pools import PoolMaker, why_no_btrfs
from tests.support.prometheus import why_no_prometheus
from tests.support.recorded import recorded
from tests.support.rotation import Rotation
from tests.support.scheduling import ByDuration, Shard
from tests.support.skips import NoSkips
from tests.support.sops import why_no_sops
from tests.support.staggered_collection import StaggeredCollection
from tests.support.steady_clock import run_steadily
from tests.support.stray_cancellation import StrayCancellation
from tests.support.tiers import TIERS, Tiers
from tests.support.trivy import why_no_trivy
from tests.support.typescript import why_no_typescript

DOCKER_HOST_VARIABLE = "HIVEMIND_TEST_DOCKER_HOST"
_STEADY = ("tests/api", "tests/consensus", "tests/hivemind", "tests/membership", "tests/runtime", "tests/support")
"""Folders of tests that run both sides of what they test, client and server or all nodes, in one process."""
# Each run tries the same examples; `--hypothesis-profile=default` tries new ones. How long one takes says what else the
# machine does, hence no deadline, and no limit for making it.
hypothesis.settings.register_profile(
    "hivemind", deadline=None, derandomize=True, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("hivemind")
# By default, structlog draws each traceback with rich and all local variables, which takes up to seconds.
*_processors, _ = structlog.get_config()["processors"]
_renderer = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
structlog.configure(processors=[*_processors, _renderer])
_FAILED = pytest.StashKey[bool]()
_MEASURED = "measured"


def why_no_docker() -> str | None:
    """Why tests marked `docker` cannot run here; None if they can."""
    docker_host = os.environ.get(DOCKER_HOST_VARIABLE)
    if not docker_host:
        return f"no Docker engine ({DOCKER_HOST_VARIABLE} is not set; scripts/test --full sets it)"
    engine = EngineApi(docker_host)
    if not engine.answers():
        return f"no Docker engine answers at {docker_host}"
    try:
        find_busybox()
    except BusyboxMissing as error:
        return str(error)
    return None


# ---- which tests run


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=list(TIERS), help="run only the tests of this tier (default: all)")
    parser.addoption(
        "--require-all", "--require-docker", action="store_true", help="fail if chosen tests are skipped or cannot run"
    )
    parser.addoption("--shard", metavar="K/N", help="run only part K of N parts of about the same duration")
    parser.addoption(
        "--rotation",
        metavar="K",
        help="of the real tests, run the guarantees, the changed files and rotation K or `date`",
    )
    parser.addoption("--first-cases", action="store_true", help="of the long tests, run only what is no repetition")
    parser.addoption("--resume", action="store_true", help=f"leave out the files that have passed in ${VARIABLE}")
    parser.addoption("--early-failures", action="store_true", help="also print each traceback when its test fails")
    parser.addoption("--programs-of", metavar="SUITE", help="use the HAProxy and the keepalived of this Debian suite")


def pytest_configure(config: pytest.Config) -> None:
    requirements = {
        "browser": ("Chromium", why_no_browser),
        "btrfs": ("root, btrfs and loop devices", why_no_btrfs),
        "buildx": ("docker-buildx", why_no_buildx),
        "docker": ("a Docker engine", why_no_docker),
        "gitea": ("Gitea", why_no_gitea),
        "go": ("Go and unshare", why_no_go),
        "haproxy": ("HAProxy and root", why_no_haproxy),
        "keepalived": ("keepalived and root", why_no_keepalived),
        "lab": ("root and Linux namespaces, for several hosts with an engine each", why_no_lab),
        "lego": ("lego and Knot DNS", why_no_lego),
        "pebble": ("Pebble, an ACME server", why_no_pebble),
        "prometheus": ("Prometheus", why_no_prometheus),
        "sops": ("SOPS", why_no_sops),
        "trivy": ("Trivy", why_no_trivy),
        "typescript": ("openapi-typescript", why_no_typescript),
    }
    for marker, (what, _) in requirements.items():
        config.addinivalue_line("markers", f"{marker}: needs {what}")
    tiers = Tiers(config, {marker: explain for marker, (_, explain) in requirements.items()})
    config.pluginmanager.register(tiers)
    if config.getoption("--require-all"):
        config.pluginmanager.register(NoSkips())
    if shard := config.getoption("--shard"):
        config.pluginmanager.register(Shard(config, shard))
    if rotation := config.getoption("--rotation"):
        config.pluginmanager.register(Rotation(config, rotation, tiers))
    register_measurements(config, tiers)
    config.pluginmanager.register(OrderlyEnd())
    config.pluginmanager.register(LeakedProcesses())
    config.pluginmanager.register(StrayCancellation())
    config.pluginmanager.register(RareCollections())
    if worker := getattr(config, "workerinput", None):
        number = int(worker["workerid"].removeprefix("gw"))
        config.pluginmanager.register(StaggeredCollection(number, worker["workercount"]))
        waiting.MAX_POLL_S = 0.25
    else:
        config.pluginmanager.register(DurationReport(config), "duration-report")
        config.add_cleanup(share_builds())
        if config.getoption("--early-failures"):
            config.pluginmanager.register(EarlyFailures(config))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    steady = pytest.mark.trio(run=run_steadily)
    for item in items:
        if "btrfs_pool" in getattr(item, "fixturenames", ()):
            item.add_marker("btrfs")
        if "gitea" in getattr(item, "fixturenames", ()):
            item.add_marker("gitea")
        if item.nodeid.startswith(_STEADY) and inspect.iscoroutinefunction(getattr(item, "obj", None)):
            item.add_marker(steady, append=False)
    yield


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if figures := [line for name, line in recorded(terminalreporter) if name == _MEASURED]:
        terminalreporter.section("measured", sep="-")
        for line in figures:
            terminalreporter.line(line)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByDuration:
    return ByDuration(config, log)


# ---- fixtures


@pytest.fixture(autouse=True, scope="session")
def _use_programs_of_suite(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if suite := request.config.getoption("--programs-of"):
            folder = tmp_path_factory.mktemp("programs")
            for name in ("haproxy", "keepalived"):
                link_program(suite, name, folder)
            patch.setenv("PATH", str(folder), prepend=":")
        yield


@pytest.fixture(autouse=True, scope="session")
def _hide_own_login(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Whoever runs the tests may be logged in to a real cluster, which no test may see or use.

    The rest of the home folder stays in reach, for its caches and the settings of package managers.
    """
    real, home = Path.home(), tmp_path_factory.mktemp("home")
    for entry in real.glob("*"):
        if entry.name != ".hivemind":
            (home / entry.name).symlink_to(entry)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", os.environ.get("XDG_CACHE_HOME") or str(real / ".cache"))
        patch.setenv("HOME", str(home))
        for name in ("SERVER", "TOKEN", "USERNAME", "PASSWORD", "NAMESPACE", "CA_FINGERPRINT", "CONFIG"):
            patch.delenv(f"HIVEMIND_{name}", raising=False)
        yield


@pytest.fixture(scope="session")
def docker_host() -> str:
    """Address of a Docker engine that has `busybox:local`. A test that uses it is marked `docker`."""
    docker_host = os.environ.get(DOCKER_HOST_VARIABLE)
    if not docker_host:
        pytest.fail(f"{DOCKER_HOST_VARIABLE} is not set: mark the test `docker`, and run it by scripts/test --full")
    engine = EngineApi(docker_host)
    if not engine.has_image(BUSYBOX_IMAGE):
        engine.load_image(busybox_archive())
    return docker_host


@pytest.fixture
def btrfs_pool(tmp_path: Path) -> Iterator[PoolMaker]:
    """Makes real, small storage pools, which end with the test. It marks the test `btrfs`."""
    with ExitStack() as stack:
        yield PoolMaker(tmp_path, stack)


@pytest.fixture(scope="module")
def gitea() -> Iterator[Gitea]:
    """A real Gitea on loopback, which the tests of a file share. It marks them `gitea`."""
    with run_gitea() as server:
        yield server


@pytest.fixture
def figure(record_property: Callable[[str, object], None]) -> Callable[[str], None]:
    """Records a measured figure, which is printed at the end of the run."""
    return partial(record_property, _MEASURED)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        item.stash[_FAILED] = True
    return report


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[..., Cluster]]:
    """Makes clusters of real daemons: `cluster(nodes=3, runtime="process", …)`, ready when it returns.

    They end with the test; if it failed, the last lines of every daemon's log are printed.
    """
    made: list[Cluster] = []

    def make(**settings: Any) -> Cluster:
        started = Cluster(data_dir=tmp_path / f"cluster-{len(made)}", **settings)
        made.append(started)
        started.start()
        return started

    yield make
    for each in reversed(made):
        if request.node.stash.get(_FAILED, False):
            print(each.log_tails())
        each.stop()


# ---- what every write to a replica must keep to, whoever writes it


@pytest.fixture(autouse=True, scope="session")
def _rows_are_what_a_snapshot_gives_back() -> Iterator[None]:
    """A row must encode as it does after a snapshot: an int in a float's place would make that node seem to differ."""

    def checked(table: str, key: Any, row: Any) -> bytes:
        encoded = encode_row(table, key, row)
        again = snapshot.decode_row(table, encoded)
        again = again.spec if table == "specs" else again
        assert encode_row(table, key, again) == encoded, f"{table} {key!r}: {row} comes back as {again}"
        return encoded

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fingerprint, "encode_row", checked)
        yield
