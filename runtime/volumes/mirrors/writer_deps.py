"""The dependencies of replication and handovers on a writer node."""

from msgspec import Struct

from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.engine.base import Engine
from runtime.peers.rpc import NodeRpc
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.mirrors.write_confirmation import WriteConfirmationServer
from runtime.volumes.mirrors.write_loss_tracker import WriteLossTracker
from runtime.volumes.mounting.usage_tracker import VolumeUsageTracker


class WriterDeps(Struct, frozen=True, kw_only=True):
    """Dependencies shared by all group writers on a node. `period_s` is the default replication interval."""

    fsm: StateMachine
    proposer: Proposer
    nodes: NodeRpc
    engine: Engine
    store: MirrorStore
    uses: VolumeUsageTracker
    cleaner: VolumeCopyReconciler
    tickets: WriteConfirmationServer
    continuity: WriteLossTracker
    period_s: float
