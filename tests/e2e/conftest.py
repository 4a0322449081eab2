"""Fixtures: a lab for all tests, and a cluster on it, which takes about 10 s to start and is shared."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import app_key
from tests.lab.lab import Lab
from tests.support.git_server import GitServer
from tests.support.leaders import catch_up


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab(3) as running:
        yield running


@pytest.fixture(scope="package")
def git_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where a `GitServer` has its certificate, so that all daemons trust it."""
    return tmp_path_factory.mktemp("git")


@pytest.fixture(scope="package")
def clusters(lab: Lab, tmp_path_factory: pytest.TempPathFactory, git_folder: Path) -> Iterator[Clusters]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_SSL_CAINFO", str(git_folder / GitServer.CERTIFICATE))
        found = Clusters(lab, tmp_path_factory)
        yield found
        found.stop()


@pytest.fixture
def git(lab: Lab, git_folder: Path) -> Iterator[GitServer]:
    """An empty repository that the hosts can read."""
    with GitServer(git_folder, address=lab.place.observer) as server:
        yield server


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    """The options of the daemons, for a module to override."""
    return ()


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, clusters: Clusters, cluster_options: tuple[str, ...]
) -> Iterator[LabCluster]:
    """Three daemons. After each test, the cluster is repaired and emptied; if that fails, the next test gets a new one.

    Prints the daemons' logs if the test failed.
    """
    cluster = clusters.get(cluster_options)
    failures = request.session.testsfailed
    yield cluster
    try:
        _clean_up(cluster)
    except BaseException:
        print(cluster.log_tails())
        clusters.stop()
        raise
    if request.session.testsfailed > failures:
        print(cluster.log_tails())


def _clean_up(cluster: LabCluster) -> None:
    cluster.lab.unpartition()
    for number in cluster.numbers:
        node = cluster.node(number)
        node.host.heal()
        if node.host.init_pid() is None:
            node.host.start_host()
        node.host.resume()
        node.host.start_engine()
        node.sigcont()
        if not node.is_running():
            node.start()
    cluster.wait_ready(cluster.numbers)
    # The test may have written through other nodes a moment ago.
    catch_up(cluster)
    for tenant in cluster.get(1, "/tenants")["tenants"]:
        cluster.delete(1, f"/tenants/{tenant['id']}?cascade=true&volumes=true")
    for pipeline in cluster.get(1, "/cicd/pipelines", limit=1000)["pipelines"]:
        cluster.delete(1, f"/cicd/pipelines/{pipeline['name']}")
    apps = cluster.get(1, "/apps", limit=1000)["apps"]
    for app in apps:
        cluster.delete(1, f"/apps/{app['name']}?namespace={app['namespace']}")
    for app in apps:
        cluster.wait_no_containers(app_key(app))
    for path, key in (("/volumes", "volumes"), ("/security/network-policies", "policies")):
        for each in cluster.get(1, path, limit=1000)[key]:
            cluster.delete(1, f"{path}/{each['name']}")
