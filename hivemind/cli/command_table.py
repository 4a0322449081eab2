"""All commands and where they are."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping
from inspect import cleandoc

import click

from hivemind.cli.lazy_commands import LazyCommands

EVERYDAY = "Everyday commands"
FILES = "Files of apps"
NOUNS = "Resources, each with ls, info, create and others"
CLUSTER = "The cluster"
ACCESS = "Access"
MORE = "More"

PLACES: Mapping[str, Mapping[str, str]] = {
    EVERYDAY: {
        "run": "run:run",
        "ps": "container ls",
        "logs": "shortcuts:logs",
        "exec": "container exec",
        "cp": "cp:cp",
        "port-forward": "port_forward:port_forward",
        "inspect": "shortcuts:inspect",
        "stats": "shortcuts:stats",
        "usage": "usage:usage",
        "scale": "app scale",
        "restart": "app restart",
        "stop": "app stop",
        "start": "app start",
        "rm": "app delete",
    },
    FILES: {
        "deploy": "app deploy",
        "stack": "stack:stack",
        "apply": "apply:apply",
        "delete": "apply:delete",
        "helm": "helm:helm",
    },
    NOUNS: {
        "app": "app:app",
        "job": "job:job",
        "container": "container:container",
        "deployment": "deployment:deployment",
        "pipeline": "pipeline:pipeline",
        "service": "service:service",
        "volume": "volume:volume",
        "secret": "secret:secret",
        "config-file": "config_file:config_file",
        "domain": "domain:domain",
        "certificate": "certificate:certificate",
        "image": "image:image",
        "registry": "registry:registry",
        "namespace": "namespace:namespace",
        "tenant": "tenant:tenant",
        "priority-class": "priority_class:priority_class",
        "alert": "alert:alert",
    },
    CLUSTER: {
        "status": "status:status",
        "events": "events:events",
        "wait": "status:wait",
        "node": "node:node",
        "cloud": "cloud:cloud",
        "pool": "pool:pool",
        "overlay": "overlay:overlay",
        "cluster": "cluster:cluster",
        "observability": "observability:observability",
        "admin": "admin:admin",
        "daemon": "daemon:daemon",
        "doctor": "doctor:doctor",
        "leave": "cluster:leave",
    },
    ACCESS: {
        "login": "auth:login",
        "logout": "auth:logout",
        "context": "context:context",
        "user": "user:user",
        "group": "group:group",
        "role": "role:role",
        "api-key": "api_key:api_key",
        "audit": "audit:audit",
    },
    MORE: {
        "help": "manual:help_command",
        "completion": "completion:completion",
        "api": "api_call:api_call",
        "top": "stats",
        "version": "status:version",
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
    "port-forward": "Forward ports of this machine to a container, until Ctrl-C.",
    "inspect": "Show an app, job, container, node, service, volume or stack.",
    "stats": "Show the resource usage of containers.",
    "usage": "Show the CPU, memory and network use of the last hours.",
    "scale": "Set the number of replicas of apps.",
    "restart": "Replace the replicas of apps one by one.",
    "stop": "Stop the containers of apps, until `app start`.",
    "start": "Start stopped apps, with as many replicas as before.",
    "rm": "Delete an app and its containers.",
    "deploy": "Deploy an app.",
    "stack": "Run the services of compose files.",
    "apply": "Create or update what Kubernetes manifests describe.",
    "delete": "Delete what Kubernetes manifests describe.",
    "helm": "Install Helm charts.",
}
"""What the help says of the commands of its first topics, so that it needs none of their modules."""
_IGNORED = {"rm": (("--force", "-f"), ("--volumes", "-v"))}
"""Flags that are accepted for habit's sake: there is nothing to change."""


class CommandTable(LazyCommands):
    """All commands. `prepare` is as in `LazyCommands`."""

    def __init__(self, prepare: Callable[[str, click.Command], None]) -> None:
        from hivemind.cli.plain_nouns import PLAIN_NOUNS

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
            from hivemind.cli.plain_noun import make_group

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
        short.help = f"{cleandoc(command.help or '')}\n\nShort for `hivemind {full}`."
        flags = [click.Option(flag, is_flag=True, expose_value=False, hidden=True) for flag in _IGNORED.get(name, ())]
        # Each command completes names of its own kind.
        short.params = [*map(copy.copy, command.params), *flags]
        return short
