"""Tests the checks of user commands: idempotency keys, guards against concurrent changes, and audit records."""

from msgspec.structs import replace

from consensus import commands as c
from consensus.encoding.row_digest import digest_row
from consensus.log.entry import CommandId, Entry, encode
from consensus.model.request_origin import ONCE_TTL_S, Guard, Once, Origin
from consensus.outcomes import AnyOutcome, Batched, Deployed, Refusal, RefusalCode
from consensus.replica.state_machine import StateMachine
from tests.consensus.making import ADMIN, CLUSTER, spec

ORIGIN = Origin(user_id="u1", address="10.0.0.1", action="POST /deploy", target="/deploy")


class Node:
    """A machine that applies each command from a new session, as if each came through another node."""

    def __init__(self) -> None:
        self.fsm, self.number, self.now_s = StateMachine(), 0, 100.0
        self(c.FoundCluster(CLUSTER, ADMIN), None)

    def __call__(self, command: c.AnyCommand, origin: Origin | None = ORIGIN) -> AnyOutcome:
        self.number += 1
        entry = Entry(id=CommandId(f"s{self.number}", 1), time_s=self.now_s, command=command, origin=origin)
        for piece in encode(entry):
            outcome = self.fsm.apply(self.fsm.index + 1, piece)
        assert self.fsm.fault is None
        return outcome


def make_idempotent_origin(key: str, fingerprint: str = "f") -> Origin:
    return replace(ORIGIN, once=Once(key, fingerprint))


def test_an_idempotency_key_is_applied_once_across_nodes_and_snapshots() -> None:
    node = Node()
    first = node(c.DeployApp(spec("web", 2)), make_idempotent_origin("k"))
    assert isinstance(first, Deployed)
    node.fsm.restore(node.fsm.freeze()())
    assert node(c.DeployApp(spec("web", 2)), make_idempotent_origin("k")) == first
    assert len(node.fsm.state.tasks) == 2
    other = node(c.DeployApp(spec("api", 2)), make_idempotent_origin("k", "another request"))
    assert isinstance(other, Refusal)
    node.now_s += ONCE_TTL_S + 1
    assert isinstance(node(c.DeployApp(spec("web", 2)), make_idempotent_origin("k")), Refusal)


def test_a_guarded_command_is_refused_if_the_row_has_changed() -> None:
    node = Node()
    node(c.DeployApp(spec("web", 1)))
    seen = Guard("apps", "web", digest_row(node.fsm.state.apps["web"]))
    assert not isinstance(node(c.ScaleApp("web", 2), replace(ORIGIN, guard=seen)), Refusal)
    refused = node(c.ScaleApp("web", 3), replace(ORIGIN, guard=seen))
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.CHANGED
    gone = node(c.ScaleApp("x", 3), replace(ORIGIN, guard=Guard("apps", "x", "*")))
    assert isinstance(gone, Refusal)
    assert gone.code is RefusalCode.NOT_FOUND
    assert node.fsm.state.apps["web"].spec.replicas == 2


def test_every_command_has_an_audit_record_and_a_refused_one_changes_nothing_else() -> None:
    node = Node()
    node(c.DeployApp(spec("web", 1)))
    before, events = node.fsm.state, node.fsm.events.newest
    node(c.DeployApp(spec("web", 1)))
    state = node.fsm.state
    assert [(r.user_id, r.address, r.outcome) for r in state.audit.values()] == [
        ("u1", "10.0.0.1", "done"),
        ("u1", "10.0.0.1", "conflict"),
    ]
    assert replace(state, audit=before.audit, next_audit_number=before.next_audit_number) == before
    assert node.fsm.events.newest == events
    node(c.RestartApp("web"), None)
    assert len(node.fsm.state.audit) == 2


def test_a_batch_is_atomic_and_does_not_nest() -> None:
    node = Node()
    outcome = node(c.Batch([c.DeployApp(spec("web", 2)), c.ScaleApp("web", 3), c.DeployApp(spec("api", 1))]))
    assert isinstance(outcome, Batched)
    assert len(set(node.fsm.state.tasks)) == 4
    before = node.fsm.state.apps
    refused = node(c.Batch([c.DeleteApp("web"), c.DeleteApp("none")]))
    assert isinstance(refused, Refusal)
    assert refused.operation == 1
    nested = node(c.Batch([c.Batch([c.DeleteApp("web")])]))
    assert isinstance(nested, Refusal)
    assert node.fsm.state.apps == before
