"""Installs the public templates of Coolify and Dokploy, checks invariants, and counts refusals and warnings.

    .venv/bin/python -m scripts.plan_templates --coolify CHECKOUT --dokploy CHECKOUT [--sample 20] [--plans FOLDER]

The checkouts are those of coollabsio/coolify and Dokploy/templates. They become the sources of a cluster in this
process, which installs each template with backups, without starting containers. Required variables get the value 1. No
registry is asked, so an accepted template may still fail to run. The exit status is 1 if a template violates one of
`scripts.template_invariants` without a warning that names the violation.
"""

import argparse
import json
import logging
import random
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct

from api.stacks.catalog.public_sources import PUBLIC_SOURCES
from api.stacks.catalog.template_files import COMPOSE, read_templates
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.store.tables import list_keys
from scripts.template_invariants import DOMAIN, INVARIANTS, Violation, find_broken_promises, find_violations
from tests.api.catalog_cluster import start_world
from tests.api.conftest import Client, World

_EXAMPLES = 4
_BACKUPS = {"target": {"type": "directory", "path": "/backups"}}


class Plan(Struct, frozen=True, kw_only=True):
    """The result for a template. `refusal` is empty if it is accepted, and then `answer` is that of the API."""

    refusal: str = ""
    answer: dict[str, Any] = {}
    violations: list[Violation] = []

    @property
    def warnings(self) -> list[str]:
        return list(self.answer.get("warnings", ()))

    @property
    def unnamed(self) -> list[Violation]:
        """The violations without a warning."""
        return [each for each in self.violations if not each.is_named(self.warnings)]


async def plan_template(client: Client, template: str, *, installs: bool = False, **more: Any) -> Plan:
    """`installs`: whether to install it after the dry run, and add the stack's `files` to the answer.

    `more` are further fields of the request.
    """
    body: dict[str, Any] = {"template": template, "domain": DOMAIN, "dry_run": True, **more}
    status, answer = await client.send("POST", "/catalog/install", body)
    if status == 200 and answer["missing"]:
        body["values"] = {each["name"]: "1" for each in answer["missing"]}
        status, answer = await client.send("POST", "/catalog/install", body)
    plan = answer
    if status == 200 and installs:
        status, answer = await client.send("POST", "/catalog/install", body | {"dry_run": False})
    if status != 200:
        return Plan(refusal=answer["message"].removeprefix(f"template {template}: "))
    if installs:
        plan["files"] = (await client.send("GET", f"/stacks/{answer['name']}/file"))[1]
    return Plan(answer=plan)


async def check_template(world: World, client: Client, template: str, files: Mapping[str, str]) -> Plan:
    """Install a template of the collection `files`, check the invariants, and remove the stack."""
    plan = await plan_template(client, template, installs=True, backups=_BACKUPS)
    if plan.refusal:
        return plan
    state, stack, name = world.fsm.state, plan.answer["name"], template.partition("/")[2]
    apps = {key.rpartition("/")[2]: state.apps[key].spec for key in list_keys(state, "apps", stack)}
    versions = (
        make_version_row_key(key, state.config_files[key].version) for key in list_keys(state, "config_files", stack)
    )
    configs = [state.config_versions[each].content.decode(errors="replace") for each in versions]
    if f"{name}.yaml" in files:
        violations = find_violations(apps, configs, files[f"{name}.yaml"], "unless-stopped")
    else:
        violations = find_violations(apps, configs, files[f"{name}/{COMPOSE}"], "no")
    volumes = list_keys(state, "volumes", stack)
    policies = [state.volume_policies[key] for key in volumes if key in state.volume_policies]
    schedules = [each.spec for key in volumes for each in state.list_backup_schedules(key)]
    violations += find_broken_promises(apps, policies, schedules, plan.answer["protection"])
    if published := {port.host_port for app in apps.values() for port in app.ports if port.host_port}:
        violations += await _check_second_install(client, template, published)
    status, answer = await client.send("DELETE", f"/stacks/{stack}?volumes=true")
    if status != 200:
        raise SystemExit(f"{template}: cannot remove its stack: {answer['message']}")
    return Plan(answer=plan.answer, violations=violations)


async def _check_second_install(client: Client, template: str, published: set[int]) -> list[Violation]:
    source, _, name = template.partition("/")
    offered = (await client.send("GET", f"/catalog/templates/{name}?source={source}"))[1]["ports"]
    free = (port for port in range(33000, 65536) if port not in published)
    # In order, so that a range has room for all its ports.
    moves = dict(zip(sorted(published), free, strict=False))
    ports = {str(port): moves[port] for port in offered if port in moves}
    second = await plan_template(client, template, name="second", domain="second.test", ports=ports)
    return [Violation("twice", second.refusal)] if second.refusal else []


def generalise(message: str) -> str:
    """Return `message` without the names and numbers that differ between templates."""
    for pattern, general in (
        (r"\b(services|volumes|networks|secrets|configs)\.[\w-]+", r"\1.*"),
        (r"^app [\w-]+", "app *"),
        (r"(?<=keep): .*", ""),
        (r"^(variable|route|config|service|volume|command of) [^\s:]+", r"\1 *"),
        (r"\S+(?= has no route| is not HTTPS)", "*"),
        (r"the variable \S+", "the variable *"),
        (r"(?<!\w)'[^']*'|(?<![\w.])\.{0,2}/[\w./-]+", "*"),
        (r"(?<=routers\.)[\w-]+|\S+(?= will wait)|(?<=writes to ).*(?= stay)|(?<=memory limit: ).*", "*"),
        (r"\d+", "N"),
    ):
        message = re.sub(pattern, general, message)
    return message[:200]


def print_reasons(title: str, messages: Mapping[str, Iterable[str]]) -> None:
    """Print how many templates have each reason, with the first of them. `messages` are by template."""
    templates: dict[str, list[str]] = defaultdict(list)
    for name, texts in messages.items():
        for reason in dict.fromkeys(map(generalise, texts)):
            templates[reason].append(name)
    print(f"\n{title}, by the number of templates:")
    for reason, names in sorted(templates.items(), key=lambda item: -len(item[1])):
        print(f"{len(names):5}  {reason}  [{', '.join(names[:_EXAMPLES])}]")


def print_invariants(plans: Mapping[str, Plan]) -> None:
    print("\nInvariants, with the numbers of templates that violate them, in total and without a warning:")
    for key, title in INVARIANTS.items():
        names = [name for name, plan in plans.items() if any(each.invariant == key for each in plan.violations)]
        silent = sum(any(each.invariant == key for each in plans[name].unnamed) for name in names)
        print(f"{len(names):5} {silent:5}  {title}  [{', '.join(names[:_EXAMPLES])}]")
    for name, plan in plans.items():
        for each in plan.unnamed:
            print(f"{name}: {each.invariant}: expected a warning with {each.words!r}")


async def plan_all(options: argparse.Namespace) -> dict[str, Plan]:
    """Return the plans of the chosen templates, by their ids."""
    world = await start_world(options.nodes)
    client, files = Client(world, await world.login()), {}
    for name in PUBLIC_SOURCES:
        if (checkout := getattr(options, name)) is not None:
            files[name] = read_templates(checkout)
            status, answer = await client.send("PUT", f"/catalog/sources/{name}", {"template_files": files[name]})
            if status != 200:
                raise SystemExit(f"--{name}: {answer['message']}")
    names = [each["id"] for each in (await client.send("GET", "/catalog/templates"))[1]["templates"]]
    if options.sample or options.name:
        names = [*random.Random(options.seed).sample(names, min(options.sample or 0, len(names))), *options.name]
    return {name: await check_template(world, client, name, files[name.partition("/")[0]]) for name in names}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--coolify", type=Path, metavar="CHECKOUT")
    parser.add_argument("--dokploy", type=Path, metavar="CHECKOUT")
    parser.add_argument("--nodes", type=int, default=3, help="of the cluster; with fewer than 3, nothing is copied")
    parser.add_argument("--sample", type=int, help="plan only this many random templates")
    parser.add_argument("--seed", type=int, default=1, help="of the sample")
    parser.add_argument("--name", action="append", default=[], help="plan this template, such as coolify/supabase")
    parser.add_argument("--plans", type=Path, metavar="FOLDER", help="write each plan there, with its files")
    options = parser.parse_args()
    if options.coolify is None and options.dokploy is None:
        parser.error("expected a checkout in --coolify or in --dokploy")
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    plans = trio.run(plan_all, options)
    for name, plan in plans.items() if options.plans else ():
        options.plans.mkdir(parents=True, exist_ok=True)
        (options.plans / f"{name.replace('/', '-')}.json").write_text(json.dumps(msgspec.to_builtins(plan), indent=1))
    for platform, total in Counter(name.partition("/")[0] for name in plans).items():
        accepted = [plan for name, plan in plans.items() if name.startswith(platform) and not plan.refusal]
        quiet = sum(not plan.warnings for plan in accepted)
        print(f"{platform}: {len(accepted)} of {total} accepted, {quiet} of them without a warning")
    refusals = {name: re.split(r"; (?=\w+\.)", plan.refusal) for name, plan in plans.items() if plan.refusal}
    print_reasons("Refusals", refusals)
    print_reasons("Warnings", {name: plan.warnings for name, plan in plans.items()})
    print_invariants(plans)
    if any(plan.unnamed for plan in plans.values()):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
