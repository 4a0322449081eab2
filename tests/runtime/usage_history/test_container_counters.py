"""Tests reading container resource usage from the kernel's files."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.engine.base import ContainerState, ContainerUsage
from runtime.usage_history.container_counters import UsageReader

ID = "4f5e" * 16
NETWORK = """Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier
    lo: 999 1 0 0 0 0 0 0 999 1 0 0 0 0 0 0
  eth0: 1200 9 0 0 0 0 0 0 3400 9 0 0 0 0 0 0
"""
TCP = "Ip: Forwarding\nIp: 1\nTcp: RtoAlgorithm ActiveOpens PassiveOpens\nTcp: 1 5 17\n"


def container(pid: int, engine_id: str = ID) -> ContainerState:
    return ContainerState(
        engine_id=engine_id, name="web", image="x", labels={}, status="running", created_at_s=1.0, pid=pid
    )


def write_files(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        (
            f"0::/system.slice/docker-{ID}.scope/init\n",
            {
                f"system.slice/docker-{ID}.scope/cpu.stat": "usage_usec 2500000\nuser_usec 1\n",
                f"system.slice/docker-{ID}.scope/memory.current": "5000\n",
                f"system.slice/docker-{ID}.scope/memory.stat": "anon 1\ninactive_file 1000\n",
            },
        ),
        (
            f"4:memory:/docker/{ID}\n3:cpu,cpuacct:/docker/{ID}\n0::/\n",
            {
                f"cpuacct/docker/{ID}/cpuacct.usage": "2500000000\n",
                f"memory/docker/{ID}/memory.usage_in_bytes": "5000\n",
                f"memory/docker/{ID}/memory.stat": "cache 1\ntotal_inactive_file 1000\n",
            },
        ),
    ],
)
def test_counters_are_read_from_cgroup_v1_and_v2(membership: str, files: dict[str, str], tmp_path: Path) -> None:
    write_files(tmp_path / "groups", files)
    write_files(tmp_path / "proc/7", {"cgroup": membership, "net/dev": NETWORK, "net/snmp": TCP})
    for process, network in (("7", "net:[2]"), ("self", "net:[1]")):
        (tmp_path / "proc" / process / "ns").mkdir(parents=True)
        os.symlink(network, tmp_path / "proc" / process / "ns/net")
    reader = UsageReader(proc=tmp_path / "proc", groups=tmp_path / "groups")
    found = reader.read([container(7)])
    expected = ContainerUsage(cpu_s=2.5, memory_bytes=4000, received_bytes=1200, sent_bytes=3400, connections=17)
    assert found == {ID: expected}
    assert reader.read([container(7)]) == found
    assert reader.read([container(8)]) == {}


def test_processes_without_a_cgroup_are_summed() -> None:
    """A shell whose child uses memory. The network is this machine's, so it has no figures."""
    child = "import sys; data = b'x' * 50_000_000; print(flush=True); sys.stdin.read()"
    command = f'"$0" -c "{child}"; true'
    with subprocess.Popen(
        ["sh", "-c", command, sys.executable], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        found = UsageReader().read([container(shell.pid, "a"), container(2**22 + 1, "gone")])
        shell.communicate()
    assert found.keys() == {"a"}
    assert found["a"].memory_bytes > 50_000_000
    assert found["a"].received_bytes is None


def test_without_the_memory_controller_cpu_is_read_from_the_cgroup_and_memory_from_processes(tmp_path: Path) -> None:
    write_files(tmp_path / "groups", {f"docker/{ID}/cpu.stat": "usage_usec 2500000\n"})
    write_files(tmp_path / "proc/7", {"cgroup": f"0::/docker/{ID}\n", "stat": f"7 (web) S 1 {'0 ' * 19}3"})
    found = UsageReader(proc=tmp_path / "proc", groups=tmp_path / "groups").read([container(7)])
    assert found == {ID: ContainerUsage(cpu_s=2.5, memory_bytes=3 * os.sysconf("SC_PAGE_SIZE"))}
