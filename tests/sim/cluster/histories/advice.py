"""`advice-works`: a user who follows the first of the stack's next steps again and again ends with a healthy stack.

Every command must parse and be accepted, and no step may come up twice in the same state. The person corrects only what
a step asks for. Changes of settings run through the real command line. The other commands need a project's directory or
follow a log, so the history's own commands send their requests.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import trio

from tests.hivemind.manual.parsing import find_usage_error
from tests.sim.cluster.histories.commands import REPOSITORY, Call
from tests.sim.cluster.histories.notation import Step
from tests.sim.cluster.histories.project import DATABASES, STACK, WRONG
from tests.sim.cluster.histories.record import Change, Effect, Key, Operation
from tests.sim.cluster.histories.saved import FLAVOR, KEY, list_keys, list_possible_values
from tests.sim.cluster.histories.settled import Complaint
from tests.sim.cluster.histories.user import User

INVARIANT = "advice-works"
_MAX_STEPS = 10
"""The longest repair needs a node, a start, two variables, a database and a domain, with deploys between them."""
_RIGHT_VALUE = "a-value-that-works"

Perform = Callable[[Step], Awaitable[Operation]]
"""Runs a step of a history, and returns once the stack has settled."""


async def find_missing_advice(user: User) -> Complaint | None:
    """A stack without next steps is healthy."""
    stack = await user.get(f"/stacks/{STACK}", consistent="true")
    if stack is None or stack["next_steps"] or (_is_serving(user) and stack["summary"]["status"] == "running"):
        return None
    if _is_serving(user) and stack["summary"]["status"] in ("partly_stopped", "rolled_back"):
        # The user has chosen this.
        return None
    if _is_serving(user) and stack["summary"]["status"] == "restore_failed":
        # Its services have started since, on the restored data.
        restores = user.record.list_operations(Effect.RESTORES)
        if restores and restores[-1].is_applied:
            return None
    site = "serves" if _is_serving(user) else "is down"
    return INVARIANT, f"the site {site}, and the status has no next step: {stack['summary']['message']}"


def _is_serving(user: User) -> bool:
    return {"db", "web"} <= {each.role for each in user.record.list_running() if each.is_serving}


class Follower:
    """The user who follows the advice. `settle` waits until the stack has settled."""

    def __init__(self, user: User, perform: Perform, settle: Callable[[], Awaitable[None]]) -> None:
        self._user, self._record, self._perform, self._settle = user, user.record, perform, settle
        self._seen: list[tuple[object, ...]] = []
        self._typed: dict[Operation, tuple[Sequence[str], dict[Key, str | None]]] = {}

    async def follow_first_step(self) -> bool:
        """Return whether there was a step to follow."""
        stack = await self._user.get(f"/stacks/{STACK}", consistent="true")
        if stack is None or not stack["next_steps"]:
            return False
        for each in stack["next_steps"]:
            if (words := each["command"] or each["template"]) and (reason := find_usage_error(words)):
                await self._fail(f"`hivemind {' '.join(words)}` does not parse: {reason}")
        step = stack["next_steps"][0]
        if step["loses"] and _is_serving(self._user):
            # Nobody gives up data for a site that works.
            return False
        words = step["command"] or step["template"] or ()
        advice = f"{step['text']} `hivemind {' '.join(words)}`" if words else step["text"]
        self._record.note(f"the advice is: {advice}")
        situation = (self._describe_state(stack), step["action"], step["person"], *words)
        if situation in self._seen:
            await self._fail(f"the advice loops: {advice}; the status: {stack['summary']['message']}")
        self._seen.append(situation)
        if len(self._seen) > _MAX_STEPS:
            await self._fail(f"the stack is not healthy after {_MAX_STEPS} steps: {stack['summary']['message']}")
        await self._act(step["person"], words)
        return True

    def _describe_state(self, stack: dict[str, Any]) -> tuple[object, ...]:
        record, cause = self._record, stack["cause"] or {}
        settings = {(key, each) for key in list_keys(record) for each in self._list_values(key) if each is not None}
        servers = {(each.service, each.version) for each in record.list_running() if each.is_serving}
        return stack["summary"]["status"], cause.get("stage"), cause.get("service"), servers, settings

    def _list_values(self, key: Key) -> set[Any]:
        return list_possible_values(self._record, key, trio.current_time())

    async def _act(self, person: str | None, words: Sequence[str]) -> None:
        match person:
            case "provide_node":
                for number in sorted({node.number for node in self._user.cluster.nodes} - self._user.departed):
                    await self._send("activate", str(number))
            case "correct_setting":
                await self._repeat_setting()
            case "investigate":
                for key, kind in ((FLAVOR, "stack-variable"), (KEY, "stack-secret")):
                    if any(each and each.text == WRONG for each in self._list_values(key)):
                        await self._send("set", kind)
        if words:
            await self._run(words, has_new_code=person in ("correct_code", "investigate"))

    async def _repeat_setting(self) -> None:
        """Repeat the last change of settings, once the code no longer needs what that takes away."""
        last = next(each for each in reversed(self._record.operations) if each.change and each.status != "refused")
        if last in self._typed:
            await self._type(*self._typed[last])
            return
        if any(self._record.projects[web.version].is_needy for web in self._record.list_running("web")):
            await self._send("deploy")
        await self._send(*(word for word in last.step if word != WRONG))

    async def _run(self, words: Sequence[str], *, has_new_code: bool) -> None:
        match words:
            case ["stack", "deploy", stack] | ["pipeline", "trigger", stack, "-n", _, "--follow"] if stack == STACK:
                # The cluster never sees the files that the command itself rejects.
                is_unreadable = self._user.project.is_invalid and not self._record.history.is_git
                is_new = has_new_code or is_unreadable or not self._record.projects
                await self._send("deploy" if is_new else "deploy-again")
            case ["stack", "deploy", stack, "--repository", url, *_] if (stack, url) == (STACK, REPOSITORY):
                await self._send("deploy-again")
            case ["node", "activate", name]:
                await self._send("activate", str(self._user.find_number(name)))
            case ["stack", "start", stack] if stack == STACK:
                await self._send("start")
            case ["rollback", stack, "--stack", "--to", number] if stack == STACK:
                await self._send("undo-change", number)
            case ["backup", "restore", stack, *_] if stack == STACK:
                await self._send("restore")
            case ["stack", "recover", stack] if stack == STACK:
                await self._send("recover")
            case ["stack", "restart", stack] if stack == STACK:
                await self._send("restart")
            case ["env", "set", "-n", _, *rest]:
                rest, flags = (rest[:-1], rest[-1:]) if rest[-1] == "--secret" else (rest, [])
                service, assignments = (rest[1], rest[2:]) if rest[0] == "--service" else (None, rest)
                keys = [Key("variable", each.removesuffix("=VALUE"), service) for each in assignments]
                values = {key: self._choose_value(key) for key in keys}
                typed = (f"{key.name}={values[key]}" for key in keys)
                await self._type([*words[: -len(keys) - len(flags)], *typed, *flags], values)
            case ["database", "add", "redis", "-n", _]:
                await self._type(words, {Key("database", DATABASES["redis"].engine): ""})
            case ["domain", "add", route, service, "-n", _, "--save"]:
                domain = route.partition("=")[0]
                moved = {key: None for key in list_keys(self._record) if (key.kind, key.name) == ("domain", domain)}
                await self._type(words, {**moved, Key("domain", domain, service): ""})
            case ["set", name, "--extends", "SERVICE", *rest]:
                web = self._record.list_running("web")[-1].service
                await self._type(["set", name, "--extends", web, *rest], {Key("extension", name): web})
            case _:
                await self._fail(f"the user cannot follow `hivemind {' '.join(words)}`")

    def _choose_value(self, key: Key) -> str:
        """Return the value that the user last tried to set, unless that was the mistake."""
        tried = [each.change.text for each in self._record.operations if each.change and each.change.key == key]
        return tried[-1] if tried and tried[-1] not in (None, WRONG) else _RIGHT_VALUE

    async def _send(self, *step: str) -> None:
        operation = await self._perform(step)
        # A run that fails before its deploy has been accepted, too.
        if operation.status == "refused" and not operation.run_id:
            await self._fail(f"{operation} is refused: {operation.message}")

    async def _type(self, words: Sequence[str], values: dict[Key, str | None]) -> None:
        """Run a command that changes these settings, and record an operation for each of them."""
        user, now_s = self._user, trio.current_time()
        operations = [
            Operation(
                ("set", *words), Effect.DEPLOYS, now_s, change=Change(key, text, "--secret" in words or None, now_s)
            )
            for key, text in values.items()
        ]
        before = await self._find_newest_deploy()
        self._record.operations += operations
        self._typed[operations[-1]] = words, values
        done = await trio.to_thread.run_sync(user.cluster.cli, user.choose_node(), *words, "--detach")
        if done.returncode:
            await self._fail(f"`hivemind {' '.join(words)}` is refused: {done.stderr}")
        for operation in operations:
            operation.change.answered_s = trio.current_time()
        number = await self._find_newest_deploy()
        for operation in operations:
            if number == before:
                operation.status, operation.effect = "done", Effect.NONE
            else:
                await Call(user, operation).follow_deploy({"deploy": number})
            operation.ended_s = trio.current_time()
        await self._settle()

    async def _find_newest_deploy(self) -> int | None:
        stack = await self._user.get(f"/stacks/{STACK}", consistent="true") or {}
        return (stack.get("last_deploy") or {}).get("number")

    async def _fail(self, message: str) -> None:
        self._record.fail(INVARIANT, message)
        await trio.lowlevel.checkpoint()
