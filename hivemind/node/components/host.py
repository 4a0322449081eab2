"""The daemon components that monitor this machine and report its capacity, host paths and conditions."""

from hivemind.node.core import NodeCore
from hivemind.node.host.facts_reporter import FactsReporter
from runtime.file_identity import read_machine_id
from runtime.node.conditions import NodeConditions, make_condition_reporter
from runtime.node.devices import DeviceWatch
from runtime.node.disks import DiskWatch
from runtime.supervision.supervisor import Component
from runtime.volumes.mounting.host_paths import FIND_PATHS, HostPathMonitor, make_host_path_reporter


class HostComponents:
    def __init__(self, core: NodeCore) -> None:
        config, node_id, fsm = core.config, core.node_id, core.fsm
        self.conditions = NodeConditions()
        host_paths = HostPathMonitor(fsm, core.engine, local=core.engine_is_local)
        core.nodes.serve(FIND_PATHS, host_paths.filter_existing)
        self.path_reporter = make_host_path_reporter(node_id, core.boot_id, fsm, core.proposer, host_paths)
        self.condition_reporter = make_condition_reporter(node_id, core.boot_id, fsm, core.proposer, self.conditions)
        self.fact_keeper = FactsReporter(
            node_id,
            core.boot_id,
            fsm,
            core.proposer,
            core.engine,
            facts=core.facts,
            gather=core.gather_facts,
            conditions=self.conditions,
            data_dir=config.data_dir,
            machine=read_machine_id() if core.engine_is_local else "",
        )
        self.device_watch = DeviceWatch(
            node_id, core.boot_id, fsm, core.proposer, core.engine, local=core.engine_is_local
        )
        self.disk_watch = DiskWatch(config.data_dir, core.engine, self.conditions, local=core.engine_is_local)

    def list_components(self) -> list[Component]:
        return [
            # Start before the reporters, so that conditions from before a restart remain until they have been
            # rechecked.
            Component("disk-watch", self.disk_watch.run),
            Component("condition-reports", self.condition_reporter.run),
            Component("path-reports", self.path_reporter.run),
            Component("device-reports", self.device_watch.run),
            Component("fact-reports", self.fact_keeper.run),
        ]
