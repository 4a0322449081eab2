"""The `hivemind doctor` checks of the daemon's protection from containers: OOM score, reserved resources."""

from hivemind.config import DaemonConfig
from hivemind.machine import doctor_findings
from hivemind.machine.doctor_findings import Finding, FindingSeverity
from runtime import labels, oom_scores
from runtime.engine.cgroups import CONTROLLERS, Cgroups
from runtime.engine.docker.cgroup_placement import detect_cgroup_placement
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.process import task_cgroups
from runtime.engine.system_reserve import CombinedLimits, ReserveSettings, compute_combined_limits


async def check_daemon_protection(config: DaemonConfig, docker_host: str, daemon_pid: int | None) -> list[Finding]:
    """Check the daemon's OOM score and the resources reserved for it.

    `docker_host` is "" if Docker is unused or unreachable. `daemon_pid` is None if no daemon is running.
    """
    score = [] if daemon_pid is None else [doctor_findings.evaluate_oom_protection(oom_scores.read_score(daemon_pid))]
    return [*score, *await _check_reserved_resources(config, docker_host, daemon_pid)]


async def _check_reserved_resources(config: DaemonConfig, docker_host: str, daemon_pid: int | None) -> list[Finding]:
    cgroups, running = Cgroups(), list[str]()
    if docker_host:
        docker = Docker(docker_host)
        try:
            placement = detect_cgroup_placement(await docker.system.info(), docker_host)
            running = [each.id for each in await docker.containers.list(filters={"label": [labels.TASK]})]
        except DockerError as error:
            return [Finding("reserve", FindingSeverity.NOTE, f"not checked: {error}")]
        finally:
            await docker.close()
    elif config.runtime == "docker" or config.docker_host:
        return []
    else:
        placement = task_cgroups.detect_cgroup_placement(cgroups, daemon_pid or "self")
    planned = compute_combined_limits(ReserveSettings(config.reserved_memory, config.reserved_pids), placement, cgroups)
    shown = {controller: cgroups.read_limit(controller, placement.group) for controller in CONTROLLERS}
    present = CombinedLimits({controller: limit for controller, limit in shown.items() if limit is not None})
    outside = sum(not (present.amounts and cgroups.has_container_as_child(placement.group, each)) for each in running)
    return doctor_findings.evaluate_reserved_resources(planned, present, outside=outside)
