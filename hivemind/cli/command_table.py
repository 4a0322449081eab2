"""The registry of all CLI commands: their modules, aliases and help sections."""

import copy
from collections.abc import Callable, Iterator, Mapping
from inspect import cleandoc

import click

from hivemind.cli.lazy_commands import LazyCommands
lazy from hivemind.cli.generated_nouns import PLAIN_NOUNS
lazy from hivemind.cli.templates.crud_groups import make_crud_group

APPS = "Single apps and containers"
FILES = "Deploying from files and templates"
RESOURCES = "Resources, each with ls, info, create and others"
CLUSTER = "Cluster"
ACCESS = "Access"
MORE = "More"

COMMAND_LOCATIONS: Mapping[str, Mapping[str, str]] = {
    APPS: {
        "run": "commands.apps.run:run",
        "ps": "container ls",
        "logs": "commands.monitoring.shortcuts:logs",
        "exec": "container exec",
        "cp": "commands.containers.cp:cp",
        "port-forward": "commands.containers.port_forward:port_forward",
        "inspect": "commands.monitoring.shortcuts:inspect",
        "stats": "commands.monitoring.shortcuts:stats",
        "usage": "commands.monitoring.usage:usage",
        "scale": "app scale",
        "restart": "app restart",
        "stop": "app stop",
        "start": "app start",
        "rm": "app delete",
    },
    FILES: {
        "deploy": "app deploy",
        "stack": "commands.stacks.stack:stack",
        "env": "commands.stacks.env:env",
        "set": "commands.stacks.fields:set_fields",
        "unset": "commands.stacks.fields:unset",
        "rollback": "commands.stacks.rollback:rollback",
        "catalog": "commands.stacks.catalog:catalog",
        "apply": "commands.stacks.apply:apply",
        "delete": "commands.stacks.apply:delete",
        "helm": "commands.helm.releases:helm",
    },
    RESOURCES: {
        "app": "commands.apps.app:app",
        "job": "commands.apps.job:job",
        "container": "commands.containers.container:container",
        "deployment": "commands.apps.deployment:deployment",
        "pipeline": "commands.apps.pipeline:pipeline",
        "service": "commands.network.service:service",
        "volume": "commands.volumes.volume:volume",
        "database": "commands.databases.database:database",
        "secret": "commands.config.secret:secret",
        "config-file": "commands.config.config_file:config_file",
        "domain": "commands.network.domain:domain",
        "certificate": "commands.network.certificate:certificate",
        "image": "commands.images.image:image",
        "registry": "commands.images.registry:registry",
        "namespace": "commands.access.namespace:namespace",
        "tenant": "commands.access.tenant:tenant",
        "priority-class": "commands.apps.priority_class:priority_class",
        "alert": "commands.monitoring.alert:alert",
    },
    CLUSTER: {
        "status": "commands.monitoring.status:status",
        "events": "commands.monitoring.events:events",
        "wait": "commands.monitoring.status:wait",
        "node": "commands.cluster.node:node",
        "cloud": "commands.cluster.cloud:cloud",
        "pool": "commands.cluster.node_pool:pool",
        "address": "commands.network.address:address",
        "overlay": "commands.network.overlay:overlay",
        "cluster": "commands.cluster.cluster:cluster",
        "observability": "commands.monitoring.observability:observability",
        "backup": "commands.backups.backup:backup",
        "admin": "commands.admin.admin:admin",
        "daemon": "commands.admin.daemon:daemon",
        "doctor": "commands.admin.doctor:doctor",
        "leave": "commands.cluster.cluster:leave",
    },
    ACCESS: {
        "login": "commands.access.login:login",
        "logout": "commands.access.login:logout",
        "whoami": "commands.access.login:whoami",
        "totp": "commands.access.totp:totp",
        "context": "commands.access.context:context",
        "user": "commands.access.user:user",
        "owner": "commands.access.owner:owner",
        "group": "commands.access.group:group",
        "role": "commands.access.role:role",
        "api-key": "commands.access.api_key:api_key",
        "audit": "commands.monitoring.audit:audit",
    },
    MORE: {
        "help": "help:help_command",
        "completion": "commands.completion:completion",
        "api": "commands.api_call:api_call",
        "top": "stats",
        "version": "commands.monitoring.status:version",
    },
}
"""All commands, grouped by their heading in `help --all`.

Each command name maps to its import location, as in `LazyCommands`, or to the command that it is an alias for. Resource
types with generated commands are added to the resources section.
"""


MAIN_COMMANDS: Mapping[str, Mapping[str, str]] = {
    "Stacks": {
        "stack deploy": "Deploy the project in this directory, or a git repository.",
        "stack ls": "List stacks.",
        "stack info": "Show a stack's services.",
        "stack logs": "Show a stack's logs.",
        "stack history": "List a stack's deploys.",
        "rollback": "Undo the last change of a stack's code or settings.",
        "stack run": "Run a one-off command in a service.",
        "env set": "Set variables; `env import` reads a .env file.",
        "set": "Set a service's volumes, command or checks; add a worker or cron job.",
        "domain add": "Serve a domain over HTTPS; --save keeps it across deploys.",
        "database add": "Add PostgreSQL, MariaDB or Redis, and connect the services.",
    },
    "Backups": {
        "backup init": "Set up automatic backups of all stacks.",
        "backup restore": "Restore a stack with its data.",
    },
    CLUSTER: {
        "login": "Log in to a cluster.",
        "status": "Show the cluster's health, backups and alerts.",
        "node ls": "List nodes.",
    },
}
"""The commands that `--help` lists. Their summaries are kept here, so that `--help` need not import the commands'
modules.
"""

RECOMMENDED: Mapping[str, tuple[str, ...]] = {
    "`hivemind stack deploy` deploys a project, and keeps its variables, domains and databases.": (
        "run", "app deploy", "deployment", "deployment create", "deployment execute",
    ),
    "`hivemind stack deploy --repository URL` builds and deploys a git repository after each push.": (
        "pipeline", "pipeline create",
    ),
    "`hivemind set` changes a stack's service so that later deploys keep the change.": ("app update", "job update"),
    "`hivemind backup init` backs up all stacks with their data and secrets, and the cluster's state.": (
        "volume backup-schedule", "volume backup-schedule create", "volume backup-schedule update",
    ),
    "`hivemind backup run` backs up whole stacks with their data and secrets.": (
        "volume backup", "volume backup-schedule run", "volume kept backup", "volume snapshot", "admin backup",
        "app export", "stack export",
    ),
    "`hivemind backup restore` restores a stack's code, secrets and data together.": (
        "volume restore", "volume backup-schedule restore", "volume kept restore", "database restore",
    ),
    "`hivemind rollback STACK` undoes the last change of code or settings in all services of a stack.": (
        "app rollback", "deployment rollback", "helm rollback", "pipeline rerun",
    ),
    "`hivemind stack rollback --with-data` rolls back a stack's code and data together.": ("volume rollback",),
    "`hivemind backup undo` reverts the restore of a whole stack.": ("volume undo", "database undo"),
    "`hivemind stack clone` copies a whole stack with its data.": ("volume clone",),
}  # fmt: skip
"""Maps each hint that recommends a newer command to the older or narrower commands whose help shows the hint."""
_ADVICE = {path: advice for advice, paths in RECOMMENDED.items() for path in paths}
_IGNORED_FLAGS = {"rm": (("--force", "-f"), ("--volumes", "-v"))}
"""Flags that are accepted but have no effect, because Docker users type them out of habit."""


def add_newer_command_hints_to_help(path: str, command: click.Command) -> None:
    """Append the advice from `RECOMMENDED` to the help of `command` and its subcommands, without importing any."""
    if path in _ADVICE:
        command.epilog = f"Recommended: {_ADVICE[path]}"
    commands = command.commands if isinstance(command, click.Group) else {}
    if isinstance(commands, LazyCommands):
        prepare = commands.prepare

        def prepare_with_advice(name: str, loaded: click.Command) -> None:
            prepare(name, loaded)
            add_newer_command_hints_to_help(f"{path} {name}", loaded)

        commands.prepare = prepare_with_advice
    for name, each in commands.list_loaded() if isinstance(commands, LazyCommands) else commands.items():
        add_newer_command_hints_to_help(f"{path} {name}", each)


class CommandTable(LazyCommands):
    """The lazily loaded table of all top-level commands. `prepare` is called on each command before its first use."""

    def __init__(self, prepare: Callable[[str, click.Command], None]) -> None:
        self._plain = {noun.command: noun for noun in PLAIN_NOUNS}
        places = {name: place for section in COMMAND_LOCATIONS.values() for name, place in section.items()}
        super().__init__({**places, **dict.fromkeys(self._plain, "")})
        self.prepare = prepare

    def list_help_sections(self) -> Iterator[tuple[str, list[str]]]:
        """Yield each heading with its command names, in the order of `help --all`."""
        for heading, commands in COMMAND_LOCATIONS.items():
            yield heading, [*commands, *(self._plain if heading == RESOURCES else ())]

    def load(self, name: str) -> click.Command:
        if ":" not in (full := self._places[name]) and full:
            return self._make_alias(name, full)
        if name in self._plain:
            return make_crud_group(self._plain[name])
        return super().load(name)

    def _make_alias(self, name: str, full: str) -> click.Command:
        """Return a copy of the command `full` under the alias `name`."""
        group, _, verb = full.partition(" ")
        command = self[group]
        if isinstance(command, click.Group):
            command = command.commands[verb]
        short = copy.copy(command)
        short.name = name
        short.short_help = command.short_help
        short.help = f"{cleandoc(command.help or '')}\n\nShort for `hivemind {full}`."
        flags = [
            click.Option(flag, is_flag=True, expose_value=False, hidden=True) for flag in _IGNORED_FLAGS.get(name, ())
        ]
        # Copy the parameters, because shell completion is configured separately for each command.
        short.params = [*map(copy.copy, command.params), *flags]
        return short
