"""Decides which of several identically configured machines bootstraps the cluster. Does no I/O.

Only one machine is eligible: the first entry of the `join` setting in sorted order. Machines that start simultaneously
therefore cannot form two clusters, and the others wait if that machine is late. It bootstraps once a majority of the
machines, including itself, report that they belong to no cluster. If it later loses its data, it therefore rejoins the
others; it could create a second cluster only if a majority had lost their data.

Etcd's static bootstrap also needs a majority, whereas Consul's `bootstrap_expect` waits for all machines.
"""

from collections.abc import Collection, Mapping

from msgspec import Struct

from hivemind.peer.join_token import JoinToken

Address = tuple[str, int]


class SeedIsClusterMember(Struct, frozen=True):
    """Response: the machine belongs to a cluster, which can be joined with `token`."""

    token: JoinToken


class SeedHasNoCluster(Struct, frozen=True):
    """Response: the machine belongs to no cluster, and has the same settings as this one."""


class SettingsMismatch(Struct, frozen=True):
    """Response: the machine has a different value for `setting`."""

    setting: str


class NoResponse(Struct, frozen=True):
    reason: str


SeedResponse = SeedIsClusterMember | SeedHasNoCluster | SettingsMismatch | NoResponse


class BootstrapDecision(Struct, frozen=True):
    """Decision: bootstrap a new cluster."""


class JoinDecision(Struct, frozen=True):
    """Decision: join an existing cluster with `token`, trying `members` first."""

    token: JoinToken
    members: tuple[Address, ...]


class WaitDecision(Struct, frozen=True):
    """Decision: wait and ask again. `reason` is shown to the user."""

    reason: str


class GiveUpDecision(Struct, frozen=True):
    """Decision: give up, because waiting cannot help. `reason` is shown to the user."""

    reason: str


Decision = BootstrapDecision | JoinDecision | WaitDecision | GiveUpDecision


def decide_bootstrap_or_join(
    seeds: Collection[Address], own: Address | None, answers: Mapping[Address, SeedResponse]
) -> Decision:
    """Decide whether a machine without a cluster should bootstrap, join, wait or give up.

    Args:
        seeds: the addresses in the `join` setting.
        own: this machine's entry in `seeds`. None if it is not listed, in which case it can only join.
        answers: the responses from all other entries.
    """
    for answer in answers.values():
        if isinstance(answer, SeedIsClusterMember):
            token = answer.token
            return JoinDecision(
                token, tuple(seed for seed, other in answers.items() if other == SeedIsClusterMember(token))
            )
    machines = sorted(set(seeds))
    majority = len(machines) // 2 + 1
    different = [seed for seed, answer in answers.items() if isinstance(answer, SettingsMismatch)]
    problems = "; ".join(
        f"{_format_address(seed)} {_describe_seed_response(answers[seed])}"
        for seed in machines
        if _is_seed_silent_or_mismatched(answers, seed)
    )
    if len(machines) - len(different) < majority:
        return GiveUpDecision(f"{problems}. Expected the same join and cluster_secret on all machines")
    if own is None:
        return WaitDecision(
            f"no cluster yet, and this machine is not listed in join: {problems or 'all others wait, too'}"
        )
    if own != machines[0]:
        return WaitDecision(
            f"{_format_address(machines[0])} bootstraps the cluster" + (f"; {problems}" if problems else "")
        )
    unfounded = 1 + sum(isinstance(answer, SeedHasNoCluster) for answer in answers.values())
    if unfounded >= majority:
        return BootstrapDecision()
    return WaitDecision(
        f"{unfounded} of {len(machines)} machines are reachable, and bootstrapping needs {majority}: {problems}"
    )


def _is_seed_silent_or_mismatched(answers: Mapping[Address, SeedResponse], seed: Address) -> bool:
    return isinstance(answers.get(seed), SettingsMismatch | NoResponse)


def _describe_seed_response(answer: SeedResponse) -> str:
    match answer:
        case SettingsMismatch(setting):
            return f"has another {setting}"
        case NoResponse(reason):
            return f"does not respond ({reason})"
        case _:
            return "is ready"


def _format_address(seed: Address) -> str:
    return f"{seed[0]}:{seed[1]}"
