"""Which of several machines with the same settings founds their cluster. Pure.

Only one machine can: the first of the setting `join`, in alphabetical order. So two clusters are impossible when all
start at once, and the others wait for it when it is late. It founds when more than half of the machines, itself among
them, say that they belong to no cluster. Thus a founder that lost its data later joins the others again; it could found
a second cluster only if most machines had lost theirs.

Etcd's static bootstrap needs a majority, too; Consul's `bootstrap_expect` waits for all machines.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec import Struct

from hivemind.peer.token import JoinToken

Address = tuple[str, int]


class IsMember(Struct, frozen=True):
    """It belongs to a cluster, which `token` admits to."""

    token: JoinToken


class IsUnfounded(Struct, frozen=True):
    """It belongs to no cluster, and has the same settings."""


class Differs(Struct, frozen=True):
    """It has another value for `setting`."""

    setting: str


class NoAnswer(Struct, frozen=True):
    reason: str


Answer = IsMember | IsUnfounded | Differs | NoAnswer


class Found(Struct, frozen=True):
    """Found the cluster."""


class Join(Struct, frozen=True):
    """Join by `token`, first at `members`."""

    token: JoinToken
    members: tuple[Address, ...]


class Wait(Struct, frozen=True):
    """Ask again. `reason` is for the user."""

    reason: str


class Refuse(Struct, frozen=True):
    """Give up: waiting cannot help. `reason` is for the user."""

    reason: str


Decision = Found | Join | Wait | Refuse


def decide(seeds: Collection[Address], own: Address | None, answers: Mapping[Address, Answer]) -> Decision:
    """What a machine without a cluster does next.

    Args:
        seeds: the setting `join`.
        own: this machine's entry in it; None where it has none, and so only joins.
        answers: those of all other entries.
    """
    for answer in answers.values():
        if isinstance(answer, IsMember):
            token = answer.token
            return Join(token, tuple(seed for seed, other in answers.items() if other == IsMember(token)))
    machines = sorted(set(seeds))
    majority = len(machines) // 2 + 1
    different = [seed for seed, answer in answers.items() if isinstance(answer, Differs)]
    problems = "; ".join(f"{_text(seed)} {_problem(answers[seed])}" for seed in machines if _has_problem(answers, seed))
    if len(machines) - len(different) < majority:
        return Refuse(f"{problems}. Expected the same join and cluster_secret on all machines")
    if own is None:
        return Wait(f"no cluster yet, and this machine is not listed in join: {problems or 'all others wait, too'}")
    if own != machines[0]:
        return Wait(f"{_text(machines[0])} bootstraps the cluster" + (f"; {problems}" if problems else ""))
    unfounded = 1 + sum(isinstance(answer, IsUnfounded) for answer in answers.values())
    if unfounded >= majority:
        return Found()
    return Wait(
        f"{unfounded} of {len(machines)} machines are reachable, and bootstrapping needs {majority}: {problems}"
    )


def _has_problem(answers: Mapping[Address, Answer], seed: Address) -> bool:
    return isinstance(answers.get(seed), Differs | NoAnswer)


def _problem(answer: Answer) -> str:
    match answer:
        case Differs(setting):
            return f"has another {setting}"
        case NoAnswer(reason):
            return f"does not respond ({reason})"
        case _:
            return "is ready"


def _text(seed: Address) -> str:
    return f"{seed[0]}:{seed[1]}"
