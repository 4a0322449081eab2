"""Every node follows a new leader because of the election, without waiting for a timer."""

from functools import partial

import pytest

from consensus.raft.pysyncobj_types import Node
from hivemind.peer.config import PeerConfig
from tests.consensus.raft.simulation.degraded import Case, DegradedWorld

STEP_S = 0.001


class Site(DegradedWorld):
    """Voters that follow `old`, and the learner `worker`. Only `heir` may campaign."""

    def __init__(self, seed, voters=3, learners=1):
        super().__init__(Case(seed=seed, fsync_s=(0.0,) * voters, learners=learners))
        assert self.write(1, 30)
        self.old = self.find_leader()
        self.heir, *self.others = (self.nodes[name] for name in self.first_voters if name != self.old.name)
        self.worker = self.nodes[self.names[-1]]
        for node in self.others:
            node.core._may_campaign = lambda: False
        self.settle()

    def list_hints(self):
        return set(self.first_voters)

    def settle(self):
        self.pass_time(self.rng.uniform(12, 13))

    def wait_until(self, is_met, within_s=10):
        """Return the time that it took."""
        began_s = self.now_s
        while not is_met():
            assert self.now_s < began_s + within_s
            self.pass_time(STEP_S)
        return self.now_s - began_s

    def cut_links(self, *links):
        for source, target in links:
            self.cut.add((source.name, target.name))
            self.after(PeerConfig().link_silence_s, partial(source.peer_crashed, target.name))

    def change_voters(self, kind, node):
        self.old.core.propose_voter_change(kind, node.name, lambda result, reason: None)
        self.step(self.old)
        self.wait_until(lambda: (node.name in self.old.core.committed_voters) == (kind == "add"))

    def measure_delay_s(self, node):
        """Return the time from the heir's first commit until `node` has applied it, and the heir knows that."""
        core = self.heir.core
        self.wait_until(lambda: core.is_leader() and core.has_applied_own_term())
        index = core.commit_index
        return self.wait_until(lambda: node.core.last_applied >= index and core.follower_lags().get(node.name) == 0)


def kill(site):
    site.old.crash()


def freeze(site):
    others = [node for node in site.nodes.values() if node is not site.old]
    site.cut_links(*((site.old, node) for node in others), *((node, site.old) for node in others))


def transfer(site):
    site.old.core.begin_transfer(site.heir.name)
    site.step(site.old)


def stop(site):
    transfer(site)
    site.wait_until(lambda: not site.old.core.is_leader())
    site.old.crash()


def worker(site):
    return site.worker


def relayed_worker(site):
    site.cut_links((site.heir, site.worker), (site.worker, site.heir))
    site.settle()
    return site.worker


def worker_that_cannot_send(site):
    site.cut_links((site.worker, site.heir))
    site.settle()
    return site.worker


def worker_that_cannot_receive(site):
    site.cut_links((site.heir, site.worker))
    site.settle()
    return site.worker


def relayed_voter(site):
    """The old leader is one of the possible relays."""
    voter = site.others[0]
    site.cut_links((site.heir, voter), (voter, site.heir))
    site.settle()
    return voter


def demoted_voter(site):
    site.change_voters("rem", site.others[0])
    return site.others[0]


def starting_worker(site):
    """No voter has a link to it yet, as after a join."""
    site.worker.crash()
    site.wait_until(lambda: not any(site.worker.name in node.linked for node in site.nodes.values()), 30)
    site.worker.start()
    return site.worker


@pytest.mark.parametrize("change", [kill, stop, transfer, freeze])
@pytest.mark.parametrize(
    ("prepare", "voters"),
    [
        (worker, 3),
        (relayed_worker, 3),
        (worker_that_cannot_send, 3),
        (worker_that_cannot_receive, 3),
        (starting_worker, 3),
        (relayed_voter, 5),
        (demoted_voter, 5),
    ],
)
def test_a_node_follows_a_new_leader_sooner_than_any_timer_runs_out(change, prepare, voters):
    site = Site(seed=1, voters=voters)
    node = prepare(site)
    change(site)
    assert site.measure_delay_s(node) < site.config.heartbeat_s / 2


def test_a_leader_that_demotes_itself_follows_its_successor_at_once():
    site = Site(seed=1)
    site.old.core.most_advanced_voter = lambda: Node(site.heir.name)
    site.change_voters("rem", site.old)
    assert site.measure_delay_s(site.old) < site.config.heartbeat_s / 2


@pytest.mark.parametrize("is_down", [False, True])
def test_a_worker_finds_a_leader_whose_promotion_it_has_missed(is_down):
    """Its log names only voters that do not lead, and they used to ignore its announcements forever."""
    site = Site(seed=1, learners=2)
    site.heir = site.nodes[site.names[-2]]
    if is_down:
        site.worker.crash()
    else:
        site.cut_links((site.old, site.worker))
    site.change_voters("add", site.heir)
    transfer(site)
    if is_down:
        site.settle()
        site.worker.start()
    assert site.measure_delay_s(site.worker) < (4 * site.config.look_around_s if is_down else site.config.heartbeat_s)


def lead(bench):
    bench.lead()
    bench.flush()
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=1)


def list_targets(bench):
    return {target for target, _ in bench.take("append_entries")} - {"b", "c"}


def link(bench, names):
    bench.links.incoming |= set(names)
    for name in names:
        bench.core.transport.link_up(name)


def test_a_new_leader_sends_nothing_to_removed_nodes(bench):
    """It learns of the removal only with its first commit, and a lagging voter still offers the node."""
    link(bench, ["member", "removed"])
    bench.lead()
    bench.receive("c", "relay_offer", targets=["removed", "offered", "a", 7])
    assert not list_targets(bench)
    bench.links.removed = {"removed", "offered"}
    bench.flush()
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=1)
    assert list_targets(bench) == {"member"}
    assert bench.core.learners == {"member"}


def test_a_new_leader_adopts_many_learners_in_batches(bench):
    names = {f"l{number}" for number in range(1000)}
    link(bench, names)
    lead(bench)
    began_s, batches = bench.now_s, [list_targets(bench)]
    while len(bench.core.learners) < len(names):
        before = set(bench.core.learners)
        assert bench.core.is_leader()
        bench.tick(max(0, bench.core.next_tick_s() - bench.now_s) + 1e-9)
        batches.append(list_targets(bench) - before)
    assert set().union(*batches) == names
    assert max(map(len, batches)) <= 16
    assert bench.now_s - began_s < 2 * bench.settings.learner_heartbeat_s, "they would all announce themselves"


def test_a_voter_keeps_only_mutual_links(bench):
    links = set()
    bench.links.connect, bench.links.disconnect = links.add, links.remove
    bench.links.incoming = {"a", "b", "stays", "leaves", "removed"}
    bench.tick(1.0)
    assert links == {"stays", "leaves", "removed"}
    bench.links.incoming.remove("leaves")
    bench.links.removed.add("removed")
    for _ in range(2):
        bench.tick(bench.settings.guest_expiry_s)
    assert links == {"stays"}
