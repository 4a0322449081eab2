"""The faults of one machine of a `VisitedSite`. Each is a context manager, which repairs the machine at its end.

None of them needs the API for its repair, so that several can overlap, and take the majority away.
"""

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.copied_databases import NOT_YET, fill
from tests.e2e.visited_site import WAIT_S, VisitedSite
from tests.lab.loop_devices import find_loop_devices, unplug
from tests.support.waiting import wait_until


@contextmanager
def cut_power(site: VisitedSite, number: int) -> Iterator[None]:
    site.hosts.cut_power(number)
    yield
    site.hosts.boot(number)


@contextmanager
def cut_cable(site: VisitedSite, number: int) -> Iterator[None]:
    site.hosts.away.add(number)
    site.cluster.node(number).host.cut()
    yield
    site.cluster.node(number).host.heal()


@contextmanager
def stall(site: VisitedSite, number: int) -> Iterator[None]:
    """The daemon hangs, while its machine and containers go on."""
    site.hosts.away.add(number)
    site.cluster.node(number).sigstop()
    yield
    site.cluster.node(number).sigcont()


@contextmanager
def stop_daemon(site: VisitedSite, number: int) -> Iterator[None]:
    """The daemon stays away, as after a failed upgrade."""
    site.hosts.away.add(number)
    node = site.cluster.node(number)
    node.signal(signal.SIGTERM)
    node.wait()
    yield
    node.start()


@contextmanager
def restart_daemon(site: VisitedSite, number: int) -> Iterator[None]:
    """An upgrade does the same."""
    with stop_daemon(site, number):
        pass
    yield


@contextmanager
def restore_old_log(site: VisitedSite, number: int) -> Iterator[None]:
    """The daemon starts with the log that it had some writes ago, as from a snapshot of its virtual machine."""
    node = site.cluster.node(number)
    log, older = node.data_dir / "raft", node.data_dir.parent / "older-raft"
    with stall(site, number):
        shutil.copytree(log, older)
    for count in range(5):
        site.write("PUT", f"/nodes/{node.name}/labels", {"labels": {"writes": str(count)}})
    node.kill9()
    shutil.rmtree(log)
    older.rename(log)
    node.start()
    yield


@contextmanager
def break_disk(site: VisitedSite, number: int) -> Iterator[None]:
    node = site.cluster.node(number)
    for device in find_loop_devices(node.host.init_pid(), node.data_dir):
        unplug(device)
    yield
    site.hosts.away.add(number)
    node.host.kill_host()
    site.hosts.clear_addresses(number)
    site.hosts.boot(number)


@contextmanager
def stop_engine(site: VisitedSite, number: int) -> Iterator[None]:
    site.hosts.away.add(number)
    site.cluster.node(number).host.stop_engine()
    yield
    site.cluster.node(number).host.start_engine()


@contextmanager
def fill_pool(site: VisitedSite, number: int) -> Iterator[None]:
    pool = site.hosts.find_pool(number)
    ballast = fill(pool) if pool.is_mount() else None
    yield
    if ballast is not None:
        ballast.unlink()


@contextmanager
def drain(site: VisitedSite, number: int) -> Iterator[None]:
    path = f"/nodes/{site.cluster.node(number).name}/maintenance"
    site.write("POST", path, {"enable": True, "drain": True})
    yield
    site.later.append(lambda: site.write("POST", path, {"enable": False}))


@contextmanager
def reserve_memory(site: VisitedSite, number: int) -> Iterator[None]:
    """Another app reserves so much of the node's memory that the database would not fit beside it."""
    name = site.cluster.node(number).name
    total = site.hosts.call("GET", f"/nodes/{name}")["resources"]["memory_total"]
    hog = {"name": f"hog-{number}", "image": "busybox:local", "command": ["sleep", "86400"], "stop_grace_period": "1s"}
    placement = {"resources": {"memory": total * 7 // 8}, "node_affinity": f"node.id={name}"}
    site.write("POST", "/deploy", hog | placement)
    wait_until(lambda: site.hosts.call("GET", f"/containers?app={hog['name']}")["containers"], WAIT_S, errors=NOT_YET)
    yield
    site.later.append(lambda: site.write("DELETE", f"/apps/{hog['name']}"))
