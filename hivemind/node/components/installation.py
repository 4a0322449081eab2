"""The daemon components that serve Hivemind's installer to other machines, and upgrade this node.

An upgrade downloads the new version from another node.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from consensus.log import feature_levels
from consensus.model.node import NodeStatus
from hivemind.api_server.installer import InstallerDownloads
from hivemind.installation import method, trial
from hivemind.installation.services import BEGIN_SWAP, FETCH_PROGRAM, INSTALLATION
from hivemind.installation.swapper import Swapper
from hivemind.node.core import NodeCore
from runtime.supervision.supervisor import Component


class InstallationComponents:
    """Builds the installer and upgrade components. `refresh_facts` makes the node report its facts again."""

    def __init__(self, core: NodeCore, *, refresh_facts: Callable[[], None]) -> None:
        config = core.config
        self._core = core
        self._refresh_facts = refresh_facts
        self._home = method.find_installation_folder()
        self.installer = InstallerDownloads(
            config.data_dir, config.peer_port, core.fsm, core.facts, speaks_tls=config.speaks_tls
        )
        swapper = Swapper(core.nodes, core.facts.version, self._home)
        core.nodes.serve(INSTALLATION, swapper.describe)
        core.nodes.serve(BEGIN_SWAP, swapper.begin)
        core.nodes.serve_streaming(FETCH_PROGRAM, self.installer.stream_archive_to_peer)

    def list_components(self) -> list[Component]:
        if self._home is None:
            return []
        return [Component("upgrade-trial", partial(self._confirm_upgrade_is_healthy, self._home), False)]

    async def _confirm_upgrade_is_healthy(self, home: Path) -> None:
        await trial.send_heartbeats(home, self._has_rejoined_cluster)
        if self._core.facts.feature_level < feature_levels.LEVEL:
            self._refresh_facts()

    def _has_rejoined_cluster(self) -> bool:
        """Return whether the cluster has a leader and lists this run of the daemon as ready.

        The daemon announces itself once its API is serving.
        """
        core = self._core
        node = core.fsm.state.nodes.get(core.node_id)
        is_back = node is not None and node.boot_id == core.boot_id and node.status is NodeStatus.READY
        return is_back and core.raft.leader_id is not None
