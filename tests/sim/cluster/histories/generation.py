"""Histories to run: random ones from a seed, and each command in each phase and leftover state."""

import random
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from tests.sim.cluster.histories.commands import COMMANDS, DEPLOY_OPTIONS, FILE_ROLES, ROLES
from tests.sim.cluster.histories.faults import FAULTS
from tests.sim.cluster.histories.notation import (
    SOURCES,
    STARTS,
    VOLUME_KINDS,
    History,
    Step,
    parse_history,
    parse_steps,
)
from tests.sim.cluster.histories.project import EDITS, MIGRATION_S, Project

_WEIGHTS = {"deploy": 30, "restore": 14, "undo": 16, "rollback": 8, "drain": 7, "backup": 4, "rollback-data": 6}
_WEIGHTS |= {"cancel": 6, "move": 3, "redeploy": 4, "restart": 2, "cordon": 2, "reboot": 2, "stop": 3, "start": 6}
_WEIGHTS |= {"hand-over": 6}
_WEIGHTS |= {"set": 16, "git-variable": 5, "git-rollback": 5, "deploy-again": 3, "undo-change": 8}
"""Commands that start long operations, or undo them, are drawn more often. All others have the weight 1."""
_EDIT_WEIGHTS = {"migration": 3, "slow-migration": 4, "bad-migration": 3, "broken": 2, "secret": 3, "db": 2}
_EDIT_WEIGHTS |= {"needy": 0.3, "invalid": 0.7}
_RESTORES = ("restore", "rollback-data", "undo")
_PREREQUISITES = {
    **dict.fromkeys(("rollback", "rollback-data", "redeploy", "cancel", "git-rollback"), ("deploy",)),
    **dict.fromkeys(("undo", "volume-undo", "kept-restore", "kept-recover", "kept-rm"), _RESTORES),
    **dict.fromkeys(("volume-restore", "schedule-run", "schedule-verify", "schedule-rm"), ("schedule",)),
    "undo-change": ("deploy", "set"),
    "start": ("stop",),
    "pause": ("set",),
    "resume": ("pause",),
    "database-password": ("set",),
    "activate": ("drain", "cordon", "leave"),
    "volume-rollback": ("snapshot",),
    "move-cancel": ("move", "drain"),
    "reboot-cancel": ("reboot",),
    **dict.fromkeys(("promote", "recover"), ("power-off", "isolate")),
    "backup-init": ("backup-disable",),
}
"""Without one of these steps before it, a command is mostly refused, and so is rarely drawn."""
_BUILDS = ("deploy", "deploy-again", "git-variable", "git-rollback")
_NEEDS_GIT = ("git-variable", "git-rollback", "detach")
_OF_NEIGHBOURS = [name for name in COMMANDS if name.startswith("neighbour-")]
_OF_SHOP = [name for name in COMMANDS if name not in _OF_NEIGHBOURS]
_PAST_RESCHEDULING = ("wait", "330")
"""The manual: a service leaves the host path of a lost node after 5 minutes."""
_NEIGHBOUR_SHARE = 0.15
_NEIGHBOUR_WEIGHTS = {
    "folder": {"deploy": 7, "share": 6, "separate": 2, "bind": 2, "backup": 2, "restore": 6, "undo": 3, "rollback": 2},
    "host-path": {"deploy": 7, "move": 6, "backup": 1, "restore": 2, "undo": 1, "rollback": 2, "restart": 2},
}
_NODE_WEIGHTS = {"drain": 6, "cordon": 2, "activate": 2, "leave": 0.5, "node-rm": 0.5, "reboot": 1}
_THEMES: Mapping[str, Collection[str]] = {
    "all": _OF_SHOP,
    "deploys": (
        "deploy",
        "rollback",
        "cancel",
        "redeploy",
        "restart",
        "stop",
        "start",
        "secret-update",
        "git-rollback",
        "undo-change",
    ),
    "restores": ("deploy", "backup", "hand-over", *_RESTORES),
    "nodes": ("deploy", "restore", "drain", "cordon", "activate", "leave", "reboot", "move", "move-cancel"),
    "settings": (
        "set",
        "deploy",
        "rollback",
        "undo-change",
        "redeploy",
        "cancel",
        "backup",
        "git-variable",
        "database-password",
        *_RESTORES,
    ),
    "variables": ("set", "deploy", "deploy-again", "undo-change", *_NEEDS_GIT),
    "faults": ("deploy", "restore", "drain"),
    "pauses": (
        "pause",
        "resume",
        "deploy",
        "set",
        "rollback",
        "undo-change",
        "cancel",
        "stop",
        "start",
        "backup",
        "restore",
    ),
    "volumes": [name for name in _OF_SHOP if any("volume" in route for route in COMMANDS[name].routes)]
    + ["stop", "start", "schedule", "kept-restore", "kept-rm"],
}
"""Each history draws from one set of commands. A few commands meet in more ways than many (swarm testing)."""
_PAUSED = "set worker; settle; set cron; settle; pause worker; pause cron; deploy webhook; settle"
_INVERSES = {"deploy": "rollback", "stop": "start", "schedule": "volume-restore", "snapshot": "volume-rollback"}
_INVERSES |= dict.fromkeys(_RESTORES, "undo") | {"set": "undo-change"}
"""People often undo what they have just done."""
_NEEDS_NODES = ("recover", "move", "move-cancel", "promote", "leave", "node-rm", "reboot", "reboot-cancel", "copies")

SITUATIONS: Mapping[str, str] = {
    "migrating": "3 copies+; deploy; until migrating",
    "long-migration": "3 plain+; deploy slow-migration; until migrating",
    "first-migration": "1 plain; deploy migration secret; until migrating",
    "superseding": "1 plain; deploy db migration; deploy; wait 1",
    "rolling-back": "1 pooled+; deploy broken db; until rolling-back",
    "fetching": "3 copies+; restore; until fetching",
    "stopping": "3 copies+; restore; until stopping",
    "moving": "3 copies+; move spare; until moving",
    "rolled-back": "1 pooled+; deploy bad-migration; settle",
    "restored": "1 pooled+; deploy secret; settle; restore; settle",
    "drained": "3 plain+; drain data; settle",
    "stopped": "1 pooled+; deploy db; settle; stop; wait 5",
    "renamed-and-cordoned": "1 pooled; deploy rename rename-db prune; settle; cordon data",
    "building": "1 plain+ git; set stack-variable; settle; deploy; until building",
    "never-started": "1 plain git needy; set stack-secret; settle",
    "shared": "1 plain folder; neighbour-share photos; settle; neighbour-deploy gallery; settle",
    "pinned": "3 plain host-path; neighbour-deploy gallery; settle",
    "rotating": "1 pooled+; deploy secret bad-migration; settle; set variable; settle; secret-update",
}
"""The history that leads to each phase or leftover state."""


def draw_history(seed: int, nodes: int | None = None) -> History:
    """Odd seeds deploy from git."""
    # A generator of its own leaves the histories of the other seeds unchanged.
    if (own := random.Random(f"neighbours {seed}")).random() < _NEIGHBOUR_SHARE:
        return _draw_neighbour_history(own, seed, nodes)
    rng, is_git = random.Random(seed), bool(seed % 2)
    theme = rng.choice(["all", "variables", *_THEMES])
    drawn = rng.choice({"faults": (3,), "nodes": (1, 3, 3), "all": (1, 3), "volumes": (1, 1, 3)}.get(theme, (1,)))
    nodes, has_migration = nodes or drawn, rng.random() < 0.5
    volume = rng.choice(VOLUME_KINDS[:2] if nodes == 1 else (*VOLUME_KINDS, "copies"))
    project = Project(migration_s=MIGRATION_S * has_migration)
    start = rng.choice(STARTS) if rng.random() < (0.4 if "set" in _THEMES[theme] else 0.1) else ""
    names = [name for name in _THEMES[theme] if _fits(name, nodes, is_git=is_git)]
    steps = list(_draw_needs(rng)) if start == "needy" else []
    steps += parse_steps(_PAUSED) if theme == "pauses" else ()
    has_port = "set" in _THEMES[theme] and rng.random() < 0.3
    steps += [("set", "domain"), ("settle",), ("set", "port"), ("settle",)][: rng.choice((0, 2, 4)) * has_port]
    for _ in range(rng.randint(3, 6)):
        is_in_phase = bool(steps) and steps[-1][0] == "until"
        is_fault = rng.random() < ((0.9 if is_in_phase else 0.2) if theme == "faults" else 0.05 * nodes)
        step = _draw_fault(rng, nodes) if is_fault else _draw_command(rng, names, steps)
        if step[0] == "deploy":
            step = tuple(word for word in step if not (is_git and word in DEPLOY_OPTIONS))
            project = project.edit(word for word in step[1:] if word in EDITS)
        phases = _list_phases(step[0], project, nodes) + ["building"] * 2 * (is_git and step[0] in _BUILDS)
        steps += [step, *_draw_pause(rng, step, phases)]
    return History(nodes, volume, has_migration, tuple(steps), seed, is_git, start, has_port)


def _draw_neighbour_history(rng: random.Random, seed: int, nodes: int | None) -> History:
    """Draw commands for the stacks that mount a folder or a host path, and for their nodes."""
    source = rng.choice(SOURCES)
    nodes = nodes or rng.choice((1, 1, 3) if source == "folder" else (3,))
    volume = rng.choice(("plain", "plain", "copies")) if (nodes, source) == (3, "host-path") else "plain"
    own = dict.fromkeys(("stop", "start", "restart", "rollback-data"), 1) | _NEIGHBOUR_WEIGHTS[source]
    weights: dict[str, float] = {f"neighbour-{name}": each for name, each in own.items()}
    weights |= {name: each / (1 + 2 * (source == "folder")) for name, each in _NODE_WEIGHTS.items()}
    names = [name for name in weights if _fits(name, nodes, source=source)]
    decision = rng.choice(("neighbour-share photos", "neighbour-separate gallery")) * (source == "folder")
    steps = list(parse_steps(f"{decision}; settle; neighbour-deploy gallery; settle" * (rng.random() < 0.6)))
    for _ in range(rng.randint(3, 6)):
        if rng.random() < 0.07 * nodes:
            fault = (_draw_fault(rng, nodes)[0], rng.choice(("files", "files", "leader")))
            wait = _PAST_RESCHEDULING if (source, nodes) == ("host-path", 3) and rng.random() < 0.4 else ("wait", "30")
            steps += [fault, *rng.choice(([], [wait], [wait, ("heal",)]))]
            continue
        (name,) = rng.choices(names, [weights[each] for each in names])
        choices = ("files", *FILE_ROLES) if name in _NODE_WEIGHTS else COMMANDS[name].choices
        steps.append((name, *rng.choice(choices).split()))
        steps += rng.choice(([], [("wait", str(rng.choice((1, 3, 8))))], [("settle",)], [("settle",)]))
    return History(nodes, volume, False, tuple(steps), seed, source=source)


def list_overlaps() -> Iterator[tuple[str, History]]:
    """Yield each command and fault in each situation, with the situation's name."""
    steps = [f"{name} {each}" for name, command in COMMANDS.items() for each in dict.fromkeys(command.choices[:2])]
    steps += ["deploy now", "deploy broken", "deploy secret"]
    steps += [f"{name} {role}; wait 15" for name in FAULTS for role in ("data", "web")]
    for name, text in SITUATIONS.items():
        start = parse_history(text)
        for each in map(parse_steps, steps):
            if _fits(each[0][0], start.nodes, is_git=start.is_git, source=start.source):
                yield name, replace(start, steps=start.steps + each)


def _fits(name: str, nodes: int, *, is_git: bool = False, source: str = "") -> bool:
    if name in _OF_NEIGHBOURS:
        others = ("share", "separate", "bind") if source == "host-path" else ("move",)
        return bool(source) and name.removeprefix("neighbour-") not in others
    if name in _NEEDS_GIT:
        return is_git
    return nodes >= (FAULTS[name].min_nodes if name in FAULTS else 3 if name in _NEEDS_NODES else 1)


def _draw_needs(rng: random.Random) -> Iterator[Step]:
    """Yield the steps that give a needy project its settings, one at a time."""
    for kind in rng.sample(["stack-secret", rng.choice(("database", "postgres"))], 2):
        yield ("set", kind)
        yield from rng.choice(([("settle",)], [("settle",)], [("wait", "3")]))


def _draw_setting(rng: random.Random, earlier: list[Step]) -> Step:
    """Prefer the settings that the history has changed already. Only those can be unset."""

    def get_kind(words: Sequence[str]) -> str:
        return words[0].removeprefix("no-").removesuffix("-value")

    known = {get_kind(step[1:]) for step in earlier if step[0] == "set"}
    known |= {f"stack-{step[1]}" for step in earlier if step[0] == "git-variable"}
    choices = [each.split() for each in COMMANDS["set"].choices]
    weights = [3 if get_kind(each) in known else 0.05 if each[0].startswith("no-") else 1 for each in choices]
    return ("set", *rng.choices(choices, weights)[0])


def _draw_command(rng: random.Random, names: Sequence[str], earlier: list[Step]) -> Step:
    def weigh(name: str) -> float:
        if name == "deploy" and [step[0] for step in earlier[-2:]] == ["deploy", "until"]:
            # Other commands must get their share of a deploy's phases.
            return _WEIGHTS[name] / 4
        if name not in _PREREQUISITES:
            return _WEIGHTS.get(name, 1)
        return _WEIGHTS.get(name, 2) if any(step[0] in _PREREQUISITES[name] for step in earlier) else 0.2

    if earlier[-1:] == [("settle",)] and earlier[-2][0] in _INVERSES and rng.random() < 0.5:
        return (_INVERSES[earlier[-2][0]],)
    (name,) = rng.choices(names, list(map(weigh, names)))
    if name == "set":
        return _draw_setting(rng, earlier)
    if name != "deploy":
        return (name, *rng.choice(COMMANDS[name].choices).split())
    edits = rng.choices(list(EDITS), [_EDIT_WEIGHTS.get(each, 1) for each in EDITS], k=rng.randint(1, 3))
    option = rng.random()
    options = ["now"] if option < 0.1 else ["prune"] if option > 0.8 else ["webhook"] if option > 0.4 else []
    return (name, *dict.fromkeys(edits), *options)


def _draw_fault(rng: random.Random, nodes: int) -> Step:
    names = [name for name in FAULTS if _fits(name, nodes)]
    return (
        *rng.choices(names, [5 if each == "power-off" else 1 for each in names]),
        rng.choice((*ROLES, "web", "web")),
    )


def _list_phases(name: str, project: Project, nodes: int) -> list[str]:
    """Return the phases that a command may lead to."""
    if name in ("deploy", "redeploy", "undo-change"):
        return ["migrating"] * 3 * bool(project.migration_s) + ["finishing" if project.can_succeed else "rolling-back"]
    if name in _RESTORES:
        return ["fetching", "stopping", "starting"]
    if name in ("drain", "move", "leave", "reboot") and nodes > 1:
        return ["moving"]
    return ["rolling-back"] * (name == "cancel")


def _draw_pause(rng: random.Random, step: Step, phases: list[str]) -> list[Step]:
    wait = ("wait", str(rng.choice((1, 3, 8, 15))))
    if step[0] in FAULTS:
        return rng.choice(([], [wait], [wait, ("heal",)], [("wait", "15"), ("heal",)]))
    if phases and rng.random() < (0.75 if step[0] == "deploy" else 0.45):
        return [("until", rng.choice(phases))]
    return rng.choice(([], [wait], [("settle",)], [("own-source" if rng.random() < 0.2 else "settle",)]))
