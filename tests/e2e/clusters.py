"""The cluster that the tests of this folder share."""

import pytest

from runtime import labels
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab


class Clusters:
    """The cluster that runs on the lab. It is replaced when a test needs other options."""

    def __init__(self, lab: Lab, folders: pytest.TempPathFactory) -> None:
        self._lab = lab
        self._folders = folders
        self._options: tuple[str, ...] = ()
        self._running: LabCluster | None = None

    def get(self, options: tuple[str, ...]) -> LabCluster:
        if self._running is None or self._options != options:
            self.stop()
            cluster = LabCluster(self._lab, data_dir=self._folders.mktemp("cluster"), options=options)
            self._running, self._options = cluster.__enter__(), options
        return self._running

    def stop(self) -> None:
        """End the cluster, and remove the containers of all earlier ones. The next test gets a new cluster."""
        if self._running is not None:
            running, self._running = self._running, None
            running.stop()
        self._remove_containers()

    def _remove_containers(self) -> None:
        """Containers outlive their daemons, and would keep the overlay's network from the next cluster."""
        for host in self._lab.hosts:
            if host.engine.answers() and (left := host.docker("ps", "-aq", "--filter", f"label={labels.CLUSTER}")):
                host.docker("rm", "--force", "--volumes", *left.split())
