"""Stops the previous version's daemon for an upgrade, so that it hands its replicated volumes over.

Daemons before 0.9.0 hand volumes over on `systemctl stop`, but not on a restart. The new version's installer is the
only new code that runs on the machine before that daemon ends, so it chooses between the two. It has no login, and
reads the cluster state from the node's files.

    python -m hivemind.machine.upgrade_restart      restarts a running service; for the Debian package
"""

import shutil
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path

from consensus.store.state import State
from hivemind.installation import method, trial
from hivemind.lifecycle import writer_handover
from hivemind.machine import systemd_service
from hivemind.machine.systemd_service import ServiceError
from hivemind.peer.identity import Identity
from hivemind.recovery import offline
from hivemind.recovery.backup_file import BACKUP_ERRORS
from runtime.peers.errors import IdentityBroken, IdentityMissing

_READ_ERRORS = (*BACKUP_ERRORS, IdentityBroken, IdentityMissing)


def stop_writer_for_upgrade(data_dir: Path) -> None:
    """Stop the service if its daemon is another version, and writes volumes that can fail over.

    Raises:
        ServiceError: the new version is on trial, and must not start, because such a volume remains on this node. The
            watcher then keeps or restarts the previous version.
    """
    if not systemd_service.is_running():
        return
    is_on_trial = trial.is_on_trial(method.find_installation_folder())
    if _needs_handover(data_dir, is_on_trial=is_on_trial):
        systemd_service.stop()
        if is_on_trial:
            _require_handed_over(data_dir)


def _needs_handover(data_dir: Path, *, is_on_trial: bool) -> bool:
    """Return whether the running daemon must hand volumes over. Raises ServiceError in a trial if it cannot."""
    try:
        node_id, state = Identity.load(data_dir).node_id, _read_running_state(data_dir)
    except _READ_ERRORS:
        # The daemon may have compacted its log during the copy. A stop is safe in any case.
        return True
    groups = writer_handover.list_groups_that_fail_over(state, node_id)
    for group in groups if is_on_trial else ():
        if problem := writer_handover.explain_handover_blocker(state, group):
            raise ServiceError(writer_handover.describe_refused_upgrade(state, group, problem))
    return bool(groups) and (is_on_trial or state.nodes[node_id].facts.version != version("hivemind"))


def _read_running_state(data_dir: Path) -> State:
    """Replay a copy of the Raft log, because the daemon has locked the original."""
    with tempfile.TemporaryDirectory(dir=data_dir, prefix=".upgrade-") as folder:
        return offline.replay(shutil.copytree(offline.find_raft_dir(data_dir), Path(folder, "raft"))).state


def _require_handed_over(data_dir: Path) -> None:
    try:
        node_id, state = Identity.load(data_dir).node_id, offline.replay(offline.find_raft_dir(data_dir)).state
    except _READ_ERRORS as error:
        raise ServiceError(f"the new version cannot read the state in {data_dir}: {error}") from error
    if groups := writer_handover.list_groups_that_fail_over(state, node_id):
        problem = "the move did not finish" if groups[0].setback is None else groups[0].setback.problem
        raise ServiceError(writer_handover.describe_refused_upgrade(state, groups[0], problem))


def main() -> None:
    try:
        if systemd_service.is_running():
            stop_writer_for_upgrade(systemd_service.read_data_dir())
            systemd_service.restart()
    except (ServiceError, OSError) as error:
        sys.exit(f"hivemind: {error}")


if __name__ == "__main__":
    main()
