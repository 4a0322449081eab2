"""Compatibility with Helm's command line: Go-style boolean flags, aliases and unsupported flags.

Existing scripts use these flags. Flags that would have no effect are accepted and ignored. Flags that would change
behaviour are rejected with a reason.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import click

_TRUE, _FALSE = ("1", "t", "true"), ("0", "f", "false", "none")
_TLS_REASON = "nodes verify servers with their system's CA certificates"
_SIGNATURE_REASON = "signatures of charts are not checked"
_CLUSTER_REASON = "choose the cluster with --server or `hivemind context use`"
_IGNORED_SWITCHES = (
    "cleanup-on-fail", "create-namespace", "debug", "dependency-update", "disable-openapi-validation", "force",
    "force-conflicts", "force-replace", "hide-secret", "pass-credentials", "recreate-pods", "server-side", "skip-crds",
    "skip-refresh", "validate", "wait-for-jobs", "force-update", "no-update", "allow-deprecated-repos", "show-desc",
    "show-resources", "purge",
)  # fmt: skip
_IGNORED_OPTIONS = ("history-max", "cascade", "burst-limit", "qps", "color", "max-col-width")
_REFUSED: Mapping[str, str] = {
    "ca-file": _TLS_REASON,
    "cert-file": _TLS_REASON,
    "key-file": _TLS_REASON,
    "keyring": _SIGNATURE_REASON,
    "kube-apiserver": _CLUSTER_REASON,
    "kube-context": _CLUSTER_REASON,
    "kube-token": "use --token",
    "kubeconfig": _CLUSTER_REASON,
    "labels": "releases have no labels",
    "name-template": "give the name, or use --generate-name",
    "post-renderer": "pipe `hivemind helm template` through it to `hivemind apply -f -`",
    "output-dir": "write the output to a file",
    "kube-version": "charts see Kubernetes 1.34",
    "api-versions": "charts see the API versions that have a counterpart",
}
_REFUSED_SWITCHES: Mapping[str, str] = {
    "enable-dns": "charts are rendered without a network",
    "include-crds": "custom resources are not supported",
    "insecure-skip-tls-verify": _TLS_REASON,
    "keep-history": "a release is deleted with its revisions; save its values with `hivemind helm get values`",
    "plain-http": "only registries on the node itself are accessed without TLS",
    "prov": _SIGNATURE_REASON,
    "render-subchart-notes": "notes of subcharts are not shown",
    "replace": "uninstalled releases keep no name",
    "take-ownership": "delete the app that has the name, or choose another one",
    "verify": _SIGNATURE_REASON,
}


class GoFlagsCommand(click.Command):
    """A command whose boolean flags accept Go-style values, such as ``--wait=true`` or ``--dry-run=server``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        switches = {
            name for each in self.params if isinstance(each, click.Option) and each.is_flag for name in each.opts
        }
        end = args.index("--") if "--" in args else len(args)
        plain = [word for text in args[:end] if (word := _normalise_boolean_flag(text, switches)) is not None]
        return super().parse_args(ctx, [*plain, *args[end:]])


def _normalise_boolean_flag(text: str, switches: Iterable[str]) -> str | None:
    """Strip the value from a boolean flag, or return None if the value turns the flag off.

    Other arguments are returned unchanged.
    """
    name, equals, value = text.partition("=")
    if not equals or name not in switches:
        return text
    off = value.lower() in _FALSE or (name == "--wait" and value.lower() == "hookonly")
    return None if off else name


def add_ignored_and_rejected_flags[F: Callable[..., Any]](command: F) -> F:
    """Add Helm's ignored and rejected flags to `command` as hidden options, unless it defines them itself."""
    own = {name for each in getattr(command, "__click_params__", ()) for name in each.opts}

    def refuse(reason: str) -> Callable[[click.Context, click.Parameter, Any], None]:
        def check(context: click.Context, parameter: click.Parameter, value: Any) -> None:
            if value:
                raise click.BadParameter(f"not supported: {reason}", context, parameter)

        return check

    hidden: dict[str, dict[str, Any]] = {
        **{name: {"is_flag": True} for name in _IGNORED_SWITCHES},
        **{name: {} for name in _IGNORED_OPTIONS},
        **{name: {"callback": refuse(reason)} for name, reason in _REFUSED.items()},
        **{name: {"callback": refuse(reason), "is_flag": True} for name, reason in _REFUSED_SWITCHES.items()},
    }
    for name, settings in hidden.items():
        if f"--{name}" not in own:
            command = click.option(f"--{name}", hidden=True, expose_value=False, **settings)(command)
    return command


_ALIASES = {
    "inspect": "show",
    "fetch": "pull",
    "dep": "dependency",
    "hist": "history",
    "list": "ls",
    "delete": "uninstall",
    "del": "uninstall",
    "un": "uninstall",
    "rm": "remove",
    "up": "update",
}
_ALTERNATIVES = {
    "completion": "`hivemind completion`",
    "create": "Helm itself; a chart is a folder with Chart.yaml, values.yaml and templates/",
    "env": "`hivemind context ls`",
    "plugin": "Helm itself",
    "push": "Helm itself, or `docker push` for images",
    "registry": "`hivemind registry login`, which also serves charts at oci://",
    "verify": "Helm itself",
    "version": "`hivemind version`",
}


class HelmCommandGroup(click.Group):
    """A command group that accepts Helm's command aliases, and suggests alternatives to unsupported commands."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name) or super().get_command(ctx, _ALIASES.get(cmd_name, cmd_name))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in _ALTERNATIVES and self.get_command(ctx, args[0]) is None and not ctx.resilient_parsing:
            raise click.UsageError(f"There is no `hivemind helm {args[0]}`. Use {_ALTERNATIVES[args[0]]}.", ctx)
        return super().resolve_command(ctx, args)
