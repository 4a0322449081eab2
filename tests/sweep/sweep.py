"""Sends odd values to a daemon, and reports all distinct faults at the end. Runs only on a sealed host.

A visit prepares a valid request and sends it with an odd value in one field, again and again until the daemon accepts
one. After a few visits, the round ends: a new app must come up beside the accepted objects, everything must be
readable, and the objects must be deletable, whatever was tried first.

Some visits send the valid request and leave before its answer. They must cause the whole change or none of it.
"""

import argparse
import json
import random
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx2
import msgspec

from consensus.raft.errors import RaftError
from consensus.raft.snapshot import read_snapshot
from consensus.replica import snapshot
from tests.support.waiting import WaitTimeout, wait_until
from tests.sweep.daemon import PATIENCE_S, Daemon, Refused
from tests.sweep.faults import Faults
from tests.sweep.fields import Field, Fields
from tests.sweep.odd_values import cannot_work, json_type, odd_value
from tests.sweep.samples import Samples
from tests.sweep.scene import Scene, served_app
from tests.sweep.sealed_host import list_escape_routes
from tests.sweep.stand_ins import stand_ins
from tests.sweep.writes import Recipe, Write, recipes

CASES_PER_VISIT = 40
VISITS_PER_DEPARTURE = 4
SETTLING_S = 10.0
"""How long accepted objects get to be used. Some never are, such as an app that fits on no node."""
MOST_REPLICAS = 2
_COUNTS = {"replicas", "scale", "parallelism", "completions", "min", "minReplicas", "maxReplicas", "max"}
_BUSY = {"assigned", "preparing", "starting"}
_DOCUMENTS = ("compose", "file", "objects", "values", "operations", "query", "variables")
_QUERY, _VARIABLES, _HEADERS = "?", "/", ":"
"""The first steps of the paths of fields that are not in the body."""


@dataclass(frozen=True)
class Case:
    """A request. `parts` has its parameters, variables and headers by their first steps."""

    operation: str
    write: Write
    body: Any
    parts: dict[str, Any]
    title: str


class Sweep:
    """`counts` says how much was done."""

    def __init__(self, scene: Scene, seed: int, only: str) -> None:
        self.faults = Faults()
        self.counts: Counter[str] = Counter()
        self._scene = scene
        self._daemon = scene.daemon
        self._seed = seed
        self._recent: list[str] = []
        self._visits: list[str] = []
        self._logged = False
        self._swept: set[tuple[str, str]] = set()
        self._schemas = scene.document["components"]["schemas"]
        self._operations = {
            f"{method.upper()} {path}": operation
            for path, methods in scene.document["paths"].items()
            for method, operation in methods.items()
            if method != "get" and re.search(only, f"{method.upper()} {path}")
        }
        known = recipes(scene)
        self._recipes = {name: known.get(name) or [partial(self._example, name)] for name in self._operations}
        # The numbers of fields: as the OpenAPI document has them, until a visit finds more.
        self._sizes = {name: 1 + len(self._fields(name, self._example(name, "x"))) for name in self._operations}

    @property
    def done(self) -> str:
        return ", ".join(f"{count} {what}" for what, count in self.counts.items())

    def _example(self, operation: str, name: str) -> Write:
        content = self._operations[operation].get("requestBody", {}).get("content", {})
        return Write(content.get("application/json", {}).get("example"), [name] * operation.count("{"))

    def check_recipes(self) -> None:
        """Sends a valid request for each write. Odd values in a request that is refused anyway would prove nothing."""
        self._round([partial(self._check_recipe, name, found[0]) for name, found in self._recipes.items()])

    def _check_recipe(self, operation: str, recipe: Recipe) -> None:
        self._recent.clear()
        write = replace(recipe(self._scene.name()), then=[])
        answer = self._send(Case(operation, write, write.body, self._parts(operation, write), operation))
        if not (answer.is_success or answer.status_code == write.status):
            self.faults.add(f"{operation} needs a valid request in tests/sweep/writes.py", answer.text, [])

    def run(self, visits: int, goes_on: Callable[[int], bool]) -> None:
        """Runs rounds of `visits` while `goes_on` says so for the number of those that are done."""
        names = list(self._recipes)
        while goes_on(self.counts["rounds"]):
            # Between the same share for each operation, and the same for each field.
            weights = [self._sizes[name] ** 0.7 for name in names]
            rng = random.Random(f"{self._seed}/{self.counts['rounds']}")
            chosen = rng.choices(names, weights, k=visits)
            left = rng.choices(names, k=visits // VISITS_PER_DEPARTURE)
            # The departures come first: odd objects, such as pipelines, go on making others.
            steps = [*(partial(self._leave, name) for name in left), *(partial(self._visit, name) for name in chosen)]
            self._round([partial(step, random.Random(rng.random())) for step in steps])
            self.counts["rounds"] += 1
            self.counts["fields"] = len(self._swept)
            print(f"{time.strftime('%T')} {self.done}")

    def _round(self, steps: Sequence[Callable[[], None]]) -> None:
        self._recent, self._visits, self._logged = [], [], False
        try:
            with self._scene.bystander_watched(self._visits):
                for step in (
                    *steps,
                    self._settle,
                    self._read_all,
                    self._open_backup,
                    self._delete_used,
                    self._clean_up,
                ):
                    try:
                        step()
                    except (Refused, WaitTimeout) as error:
                        self.faults.add(f"a valid request fails: {_shape(str(error))}", str(error), self._recent)
                    self._read_log(self._recent)
        except httpx2.TransportError as error:
            has_ended = self._daemon.has_ended()
            self._read_log(self._recent)
            if not (has_ended and self._logged):
                what = "the daemon ends" if has_ended else "the daemon does not respond"
                self.faults.add(f"{what} after {self._recent[-1:]}", repr(error), self._recent)
            self._scene.build()
        self.counts["requests to the bystander"] += len(self._visits)
        if missed := [problem for problem in self._visits if problem]:
            self.faults.add(f"the bystander misses requests: {_shape(missed[0])}", missed[0], self._recent)

    def _visit(self, operation: str, rng: random.Random) -> None:
        write = rng.choice(self._recipes[operation])(self._scene.name())
        fields = self._fields(operation, write)
        self._sizes[operation] = max(self._sizes[operation], len(fields) * len(self._recipes[operation]))
        weights = list(map(_weight, fields))
        for _ in range(min(CASES_PER_VISIT, 4 * len(fields))):
            (field,) = rng.choices(fields, weights)
            value = odd_value(rng, field.schema, field.valid)
            if value == field.valid or _requests_too_many_replicas(field, value):
                continue
            body, parts = write.body, self._parts(operation, write)
            if field.path[0] in parts:
                parts = field.put(value)
            else:
                body = field.put(value)
            shown = ascii(value) if len(ascii(value)) < 120 else f"{ascii(value)[:100]}... ({len(str(value))})"
            case = Case(operation, write, body, parts, f"{operation} {list(write.variables)} {field} = {shown}")
            try:
                answer = self._send(case)
            except httpx2.LocalProtocolError, httpx2.InvalidURL, UnicodeEncodeError:
                continue  # HTTP cannot carry this value in a path or a header.
            self._swept.add((operation, re.sub(r"odd\d+", "", str(field))))
            self.counts["accepted" if answer.is_success else "refused"] += 1
            if answer.is_success:
                if cannot_work(value, field.valid) and "secrets" not in operation:
                    self.faults.add(f"{operation} accepts a broken URL in {field}", "", [case.title])
                return
            # Refusals of documents name the fields of the apps that are made of them.
            is_plain = field.path[0] not in parts and field.path[0] not in _DOCUMENTS
            if answer.status_code == 400 and is_plain and not _names(answer.text, field, value, write):
                what = f"the refusal does not name the field: {_shape(answer.json()['error']['message'])}"
                self.faults.add(what, answer.text, [case.title])

    def _leave(self, operation: str, rng: random.Random) -> None:
        """Send a valid request to its end, and its twin with a client that leaves. Compare what they have changed."""
        recipe = rng.choice(self._recipes[operation])

        def prepare() -> tuple[Case, Counter[str]]:
            write = replace(recipe(self._scene.name()), then=[])
            case = Case(operation, write, write.body, self._parts(operation, write), operation)
            return case, self._scene.count_objects()

        def measure_change(before: Counter[str]) -> dict[str, int]:
            now = self._scene.count_objects()
            return {noun: now[noun] - before[noun] for noun in now | before if now[noun] != before[noun]}

        case, before = prepare()
        self._send(case)
        whole = measure_change(before)
        if case.write.undo or case.write.closes_domains:
            return  # Their effect must be taken back, and nobody could tell when the twin has had it.
        case, before = prepare()
        title = f"{operation} {list(case.write.variables)}, {self._daemon.abandon(*_encode(case), rng)}"
        self._recent.append(title)
        self.counts["left"] += 1
        try:
            wait_until(lambda: measure_change(before) in ({}, whole), PATIENCE_S, poll_s=0.3)
        except WaitTimeout:
            self.faults.add(f"half a change by {operation}", f"{measure_change(before)}, not {whole}", [title])

    def _fields(self, operation: str, write: Write) -> list[Field]:
        inner, named = msgspec.json.schema_components(write.types.values(), ref_template="#/{name}")
        schemas = {**self._schemas, **named}
        fields = Fields(schemas, Samples(self._scene.stand_ins), dict(zip(write.types, inner, strict=True)))
        described = self._operations[operation]
        schema = described.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
        in_body = [] if write.body is None or isinstance(write.body, bytes) else fields.of(schema, write.body)
        places = {_QUERY: "query", _VARIABLES: "path", _HEADERS: "header"}
        parts = {
            step: {"properties": {each["name"]: each["schema"] for each in described["parameters"] if each["in"] == at}}
            for step, at in places.items()
        }
        others = fields.of({"properties": parts}, self._parts(operation, write))
        return [*in_body, *(field for field in others if len(field.path) > 1 and field.path[1] != "Authorization")]

    def _parts(self, operation: str, write: Write) -> dict[str, Any]:
        variables = dict(zip(re.findall(r"\{(\w+)\}", operation), write.variables, strict=True))
        return {_QUERY: dict(write.query), _VARIABLES: variables, _HEADERS: dict(write.headers)}

    def _send(self, case: Case) -> httpx2.Response:
        request = _encode(case)
        self._recent.append(case.title)
        watched = len(self._visits)
        try:
            answer = self._daemon.send(*request)
        except httpx2.LocalProtocolError:
            self._recent.pop()
            raise
        self._judge(answer, [case.title])
        if not answer.is_success:
            self._recent.pop()
            return answer
        for follow_method, follow_path, *body in (*case.write.then, *case.write.undo):
            if "{id}" in follow_path:
                follow_path = follow_path.format(id=answer.json()["data"]["id"])
            self._judge(self._daemon.send(follow_method, follow_path, *body), [case.title])
        if case.write.closes_domains:
            self._scene.reset()
            self._wait_for_canary_app()
            self._visits[watched:] = [each for each in self._visits[watched:] if not each.startswith("domain")]
        return answer

    def _judge(self, answer: httpx2.Response, cases: Sequence[str]) -> None:
        """503 is no fault: it also says that a server does not answer which the request has named."""
        if answer.status_code >= 500 and answer.status_code != 503 and not self._read_log(cases):
            request = answer.request
            self.faults.add(f"{answer.status_code} for {request.method} {_shape(request.url.path)}", answer.text, cases)

    def _read_log(self, cases: Sequence[str]) -> bool:
        """Returns whether the log has new faults."""
        found = list(self._daemon.new_faults())
        for what, details in found:
            self.faults.add(what, details, cases)
        self._logged |= bool(found)
        return bool(found)

    def _wait_for_canary_app(self) -> None:
        """Waits until a new app answers. So the scheduler, the agent, the probes, the packet rules and the proxy have
        all seen what was written before, and still work."""
        name, port = self._scene.name(), self._scene.port()
        self._daemon.data("POST", "/deploy", served_app(f"bystander/{name}", port, f"{name}.test"))
        visit = partial(self._scene.visit, port, f"{name}.test")
        wait_until(lambda: not visit(), PATIENCE_S, lambda: f"a new app beside the odd ones ({visit()})", poll_s=0.3)

    def _settle(self) -> None:
        self._wait_for_canary_app()
        with suppress(WaitTimeout):
            wait_until(lambda: not any(self._busy()), SETTLING_S, poll_s=0.5)

    def _busy(self) -> Iterator[bool]:
        read = partial(self._daemon.data, "GET")
        yield from (each["status"] in _BUSY for each in read("/containers?limit=1000")["containers"])
        for pipeline in read("/cicd/pipelines")["pipelines"]:
            runs = read(f"/cicd/pipelines/{quote(pipeline['id'], safe='')}/runs")["runs"]
            yield from (run["status"] in ("pending", "running") for run in runs)

    def _read_all(self) -> None:
        """Reads every list, and all that there is about each new object."""
        reads = [path for path, methods in self._scene.document["paths"].items() if "get" in methods]
        paths = [path for path in reads if "{" not in path and not path.endswith(("/events", ".json", "/docs"))]
        for each in self._scene.objects():
            place, _, query = each.partition("?")
            below = re.compile(rf"{place.rpartition('/')[0]}/\{{\w+\}}([^{{]*)")
            paths += [f"{place}{match[1]}?{query}" for path in reads if (match := below.fullmatch(path))]
        for path in paths:
            self._judge(self._daemon.send("GET", path), [*self._recent, f"GET {path}"])
        for each in self._daemon.send("GET", "/health").json()["data"]["failing_parts"]:
            self.faults.add(f"/health says that the part {each['part']} fails", "", self._recent)
        for alert in self._daemon.data("GET", "/alerts?limit=1000")["alerts"]:
            if alert["id"].startswith("part-failed"):
                self.faults.add(
                    f"an alert says that a part fails: {_shape(alert['message'])}", str(alert), self._recent
                )

    def _open_backup(self) -> None:
        """A row that the state machine has made but cannot decode would keep the daemon from starting again."""
        with tempfile.NamedTemporaryFile() as file:
            Path(file.name).write_bytes(self._daemon.send("GET", "/cluster/backup").content)
            try:
                snapshot.decode(read_snapshot(Path(file.name)).state)
            except (ValueError, msgspec.DecodeError, RaftError) as error:
                self.faults.add(f"the backup cannot be opened: {_shape(str(error))}", str(error), self._recent)

    def _delete_used(self) -> None:
        """Delete the round's objects in a random order, so that many of them are still used by others."""
        paths = self._scene.objects()
        rng = random.Random(f"{self._seed}/{self.counts['rounds']}/deletions")
        for path in rng.sample(paths, len(paths)):
            answer = self._scene.delete(path) if rng.random() < 0.5 else self._daemon.send("DELETE", path)
            self._judge(answer, [*self._recent, f"DELETE {path}"])
            self.counts["deletions refused"] += answer.status_code == 409

    def _clean_up(self) -> None:
        self._scene.reset()
        refusals: dict[str, str] = {}

        def delete_all() -> bool:
            refusals.clear()
            for path in self._scene.objects():
                answer = self._scene.delete(path)
                self._judge(answer, [*self._recent, f"DELETE {path}"])
                if not answer.is_success:
                    refusals[path] = answer.text
            return not refusals

        try:
            # Some objects are in use until the containers of others have ended.
            wait_until(delete_all, PATIENCE_S, poll_s=1.0)
        except WaitTimeout:
            for path, text in refusals.items():
                self.faults.add(f"an object cannot be deleted: {_shape(path)}", f"{path}: {text}", self._recent)
            self._scene.keep(refusals)


def _encode(case: Case) -> tuple[str, str, Any, dict[str, bytes]]:
    """Return the method, path, body and headers of a request."""
    method, template = case.operation.split()
    # Clients resolve the segments "." and "..", which would make it another operation.
    variables = {name: _escaped(value).replace(".", "%2E") for name, value in case.parts[_VARIABLES].items()}
    query = "&".join(f"{name}={_escaped(value)}" for name, value in case.parts[_QUERY].items())
    headers = {name: str(value).encode() for name, value in case.parts[_HEADERS].items()}
    return method, f"{template.format(**variables)}?{query}", case.write.encode(case.body), headers


def _weight(field: Field) -> float:
    """Texts and numbers have more odd values than flags and lists. Deep fields are many, and mostly repeat others."""
    is_rich = json_type(field.valid) in ("string", "integer", "number") and "enum" not in field.schema
    depth = sum(isinstance(step, str) for step in field.path)
    return (1.0 if is_rich else 0.2) / (depth if field.path[0] not in _DOCUMENTS else 1) ** 2


def _escaped(value: Any) -> str:
    return quote(value if isinstance(value, str) else json.dumps(value), safe="", errors="surrogatepass")


def _requests_too_many_replicas(field: Field, value: Any) -> bool:
    """Thousands of replicas are no mistake of Hivemind, but more than one host can run."""
    return field.path[-1] in _COUNTS and isinstance(value, int) and MOST_REPLICAS < value <= 100_000


def _names(answer: str, field: Field, value: Any, write: Write) -> bool:
    """Whether the answer names the field, or an object around it. Names of manifests are in camel case."""
    names = [step for step in field.path if isinstance(step, str)]
    if field.path == ("value",):
        names += write.variables  # The name of a setting is in the path.
    if value in field.schema.get("enum", ()):
        names += write.body  # A valid choice may need other values in other fields.
    if isinstance(value, str) and re.search("[\ud800-\udfff]", value):
        names.append("(byte ")  # A document with half a surrogate pair is not JSON, and has positions but no fields.
    text = re.sub("[_-]", "", answer.lower().partition('"message"')[2])
    return any(re.sub("[_-]", "", name.lower()) in text for name in names)


def _shape(text: str) -> str:
    """`text` without the names, numbers and values that differ between cases of one fault."""
    return re.sub(r"\d+", "N", re.sub(r"'[^']*'", "'…'", text))[:100]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--address", required=True)
    parser.add_argument("--logs", type=Path, required=True)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--rounds", type=int, default=sys.maxsize)
    parser.add_argument("--visits", type=int, default=40, help="in each round")
    parser.add_argument("--seconds", type=float, default=float("inf"))
    parser.add_argument("--only", default="", help="a regular expression for the operations, such as 'POST /jobs'")
    parser.add_argument("--check-recipes", action="store_true")
    options = parser.parse_args()
    if found := list_escape_routes(options.logs):
        print(f"refusing to run on a host that is not sealed: it has {', '.join(found)}")
        return 2
    deadline_s = time.monotonic() + options.seconds
    with tempfile.TemporaryDirectory() as folder, stand_ins(Path(folder)) as servers:
        scene = Scene(Daemon(options.address, options.logs, servers.certificate), servers)
        try:
            scene.build()
            sweep = Sweep(scene, options.seed, options.only)
            if options.check_recipes:
                sweep.check_recipes()
            sweep.run(options.visits, lambda rounds: rounds < options.rounds and time.monotonic() < deadline_s)
        finally:
            scene.daemon.stop()
    for what, path in {"logs": "/_bulk", "traces": "/v1/traces", "alerts": "/alerts"}.items():
        if not servers.asked[path]:
            sweep.faults.add(f"no {what} were sent, so that no value was used there", "", [])
    print(f"\nseed {options.seed}: {sweep.done}; {len(sweep.faults.counts)} distinct faults\n{sweep.faults}")
    return 1 if sweep.faults.counts else 0


if __name__ == "__main__":
    sys.exit(main())
