"""Plans the public templates of Coolify and Dokploy, and counts the reasons of refusals and warnings.

    .venv/bin/python -m scripts.plan_templates --coolify CHECKOUT --dokploy CHECKOUT [--sample 20] [--plans FOLDER]

The checkouts are those of coollabsio/coolify and Dokploy/templates. Each template is laid out as its platform does it,
read as `hivemind stack diff` reads it, and planned by the API of a cluster in this process. No registry is asked, and
of a build only the context's address is checked. So an accepted template may still fail to run.
"""

from __future__ import annotations

import argparse
import json
import logging
import random
import re
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct

from api.formats.compose.loader.built_images import is_remote
from api.formats.compose.loader.errors import ComposeError
from api.formats.compose.loader.loading import load
from api.formats.compose.loader.local_files import embed_local_files
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from consensus.commands import StartNode
from consensus.log.features import LEVEL
from consensus.model.network import OverlayMode
from hivemind.deploying.builds import add_images
from hivemind.deploying.clones import parse_source
from runtime.pipelines.git_urls import CheckoutFailed
from scripts.template_layouts import BrokenTemplate, lay_out_coolify, lay_out_dokploy
from tests.api.conftest import Client, World

_STACK = "template"
_EXAMPLES = 4
LayOut = Callable[[Path, Path], Path]


class Plan(Struct, frozen=True, kw_only=True):
    """The result for a template. `refusal` is empty if it is accepted, and then `apps` are the specs of its apps."""

    refusal: str = ""
    warnings: list[str] = []
    apps: dict[str, Any] = {}


async def open_cluster() -> Client:
    """Return the administrator's client for an empty cluster of one node with Docker and the overlay."""
    world = World()
    await world.found(feature_level=LEVEL)
    node = world.fsm.state.nodes["node-1"]
    facts = msgspec.structs.replace(node.facts, overlay=OverlayMode.VXLAN, overlay_reason="")
    await world.propose(StartNode(node_id=node.id, boot_id="b2", facts=facts))
    return Client(world, await world.login())


async def plan_template(client: Client, template: Path, lay_out: LayOut, *, with_apps: bool = False) -> Plan:
    """Lay out `template` in a temporary folder, and plan it."""
    with tempfile.TemporaryDirectory(prefix="hivemind-template-") as folder:
        try:
            file = lay_out(template, Path(folder))
            project = embed_local_files(load([file], name=_STACK), file.parent)
            for service in project.document["services"].values():
                if is_remote(context := service.get("build", {}).get("context", "")):
                    parse_source(context)
                elif "build" in service and not service.get("image"):
                    raise BrokenTemplate("it builds from files that it does not have")
        except BrokenTemplate as error:
            return Plan(refusal=f"it cannot be laid out: {error}")
        except (ComposeError, CheckoutFailed) as error:
            return Plan(refusal=str(error).replace(f"{file}: ", "").replace(folder, ""))
    document = add_images(project).document
    status, answer = await client.send("PUT", f"/stacks/{_STACK}", {"compose": document, "dry_run": True})
    if status != 200:
        return Plan(refusal=answer["message"])
    apps = translate_project(msgspec.convert(document, ComposeProject, strict=False), _STACK).apps if with_apps else {}
    warnings = [text.replace(folder, "") for text in (*project.warnings, *answer["warnings"])]
    return Plan(warnings=warnings, apps=msgspec.to_builtins(apps))


def generalise(message: str) -> str:
    """Return `message` without the names and numbers that differ between templates."""
    for pattern, general in (
        (r"\b(services|volumes|networks|secrets|configs)\.[\w-]+", r"\1.*"),
        (r"^app [\w-]+", "app *"),
        (r"(?<=keep): .*", ""),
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


def list_templates(coolify: Path | None, dokploy: Path | None) -> dict[str, tuple[Path, LayOut]]:
    """Return the templates in the checkouts, by names such as ``coolify-ghost``."""
    found: dict[str, tuple[Path, LayOut]] = {}
    for file in sorted(coolify.glob("templates/compose/*.y*ml")) if coolify else ():
        found[f"coolify-{file.stem}"] = file, lay_out_coolify
    for file in sorted(dokploy.glob("blueprints/*/template.toml")) if dokploy else ():
        found[f"dokploy-{file.parent.name}"] = file.parent, lay_out_dokploy
    return found


async def plan_all(templates: Mapping[str, tuple[Path, LayOut]], with_apps: bool) -> dict[str, Plan]:
    client = await open_cluster()
    return {name: await plan_template(client, *each, with_apps=with_apps) for name, each in templates.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--coolify", type=Path, metavar="CHECKOUT")
    parser.add_argument("--dokploy", type=Path, metavar="CHECKOUT")
    parser.add_argument("--sample", type=int, help="plan only this many random templates")
    parser.add_argument("--seed", type=int, default=1, help="of the sample")
    parser.add_argument("--name", action="append", default=[], help="plan this template, such as coolify-supabase")
    parser.add_argument("--plans", type=Path, metavar="FOLDER", help="write each plan there, with its apps")
    options = parser.parse_args()
    templates = list_templates(options.coolify, options.dokploy)
    if not templates:
        parser.error("expected a checkout with templates/compose in --coolify, or with blueprints in --dokploy")
    if unknown := set(options.name) - set(templates):
        parser.error(f"there is no template {', '.join(sorted(unknown))}")
    if options.sample or options.name:
        sample = random.Random(options.seed).sample(list(templates), min(options.sample or 0, len(templates)))
        templates = {name: templates[name] for name in (*sample, *options.name)}
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    plans = trio.run(plan_all, templates, options.plans is not None)
    for name, plan in plans.items() if options.plans else ():
        options.plans.mkdir(parents=True, exist_ok=True)
        (options.plans / f"{name}.json").write_text(json.dumps(msgspec.to_builtins(plan), indent=1))
    for platform, total in Counter(name.partition("-")[0] for name in plans).items():
        accepted = [plan for name, plan in plans.items() if name.startswith(platform) and not plan.refusal]
        quiet = sum(not plan.warnings for plan in accepted)
        print(f"{platform}: {len(accepted)} of {total} accepted, {quiet} of them without a warning")
    refusals = {name: re.split(r"; (?=\w+\.)", plan.refusal) for name, plan in plans.items() if plan.refusal}
    print_reasons("Refusals", refusals)
    print_reasons("Warnings", {name: plan.warnings for name, plan in plans.items()})


if __name__ == "__main__":
    main()
