"""All commands and where they are."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping

import click

from hivemind.cli.lazy_commands import LazyCommands
from hivemind.deferred_imports import clean_docstring

EVERYDAY = "Everyday commands"
FILES = "Deploying from files and templates"
NOUNS = "Resources, each with ls, info, create and others"
CLUSTER = "Cluster"
ACCESS = "Access"
MORE = "More"

PLACES: Mapping[str, Mapping[str, str]] = {
    EVERYDAY: {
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
        "catalog": "commands.stacks.catalog:catalog",
        "apply": "commands.stacks.apply:apply",
        "delete": "commands.stacks.apply:delete",
        "helm": "commands.helm.releases:helm",
    },
    NOUNS: {
        "app": "commands.apps.app:app",
        "job": "commands.apps.job:job",
        "container": "commands.containers.container:container",
        "deployment": "commands.apps.deployment:deployment",
        "pipeline": "commands.apps.pipeline:pipeline",
        "service": "commands.network.service:service",
        "volume": "commands.volumes.volume:volume",
        "database": "commands.volumes.database:database",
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
"""Heading of the help → command → its place as in `LazyCommands`, or the command that it is short for.

Plain nouns are added to the resources.
"""


SUMMARIES = {
    "run": "Run IMAGE as an app.",
    "ps": "List containers.",
    "logs": "Show the logs of apps, containers and jobs.",
    "exec": "Run a command in a container.",
    "cp": "Copy files into and out of containers.",
    "port-forward": "Forward local ports to a container, until Ctrl-C.",
    "inspect": "Show an app, job, container, node, service, volume or stack.",
    "stats": "Show the resource usage of containers.",
    "usage": "Show recent CPU, memory and network usage.",
    "scale": "Set the number of replicas of apps.",
    "restart": "Replace the replicas of apps one by one.",
    "stop": "Stop the containers of apps, until `app start`.",
    "start": "Start stopped apps with their previous replica count.",
    "rm": "Delete an app and its containers.",
    "deploy": "Deploy an app.",
    "stack": "Deploy and manage compose projects.",
    "env": "Manage a stack's variables, which every deploy keeps.",
    "catalog": "Install apps from templates.",
    "apply": "Create or update resources from Kubernetes manifests.",
    "delete": "Delete the resources in Kubernetes manifests.",
    "helm": "Install Helm charts.",
}
"""What the help says of the commands of its first topics, so that it needs none of their modules."""
_IGNORED = {"rm": (("--force", "-f"), ("--volumes", "-v"))}
"""Flags that are accepted for habit's sake: there is nothing to change."""


class CommandTable(LazyCommands):
    """All commands. `prepare` is as in `LazyCommands`."""

    def __init__(self, prepare: Callable[[str, click.Command], None]) -> None:
        from hivemind.cli.generated_nouns import PLAIN_NOUNS

        self._plain = {noun.command: noun for noun in PLAIN_NOUNS}
        places = {name: place for section in PLACES.values() for name, place in section.items()}
        super().__init__({**places, **dict.fromkeys(self._plain, "")})
        self.prepare = prepare

    def list_sections(self) -> Iterator[tuple[str, list[str]]]:
        """Heading → names of commands, in the order of the help."""
        for heading, commands in PLACES.items():
            yield heading, [*commands, *(self._plain if heading == NOUNS else ())]

    def load(self, name: str) -> click.Command:
        if ":" not in (full := self._places[name]) and full:
            return self._make_alias(name, full)
        if name in self._plain:
            from hivemind.cli.templates.generated_groups import make_group

            return make_group(self._plain[name])
        return super().load(name)

    def _make_alias(self, name: str, full: str) -> click.Command:
        """The command `full` under another name."""
        group, _, verb = full.partition(" ")
        command = self[group]
        if isinstance(command, click.Group):
            command = command.commands[verb]
        short = copy.copy(command)
        short.name = name
        short.short_help = command.short_help
        short.help = f"{clean_docstring(command.help or '')}\n\nShort for `hivemind {full}`."
        flags = [click.Option(flag, is_flag=True, expose_value=False, hidden=True) for flag in _IGNORED.get(name, ())]
        # Each command completes names of its own kind.
        short.params = [*map(copy.copy, command.params), *flags]
        return short
