"""The flags for an update strategy, and their translation to the API's `strategy`."""

from collections.abc import Mapping
from typing import Any

import click

from hivemind.cli.inputs.option_groups import combine_options

STRATEGY_TYPES = ("simple", "rolling-update", "blue-green", "canary", "ab-testing")
_FIELDS = (
    "max_surge",
    "max_unavailable",
    "order",
    "batch_delay",
    "monitor",
    "min_healthy",
    "progress_deadline",
    "max_failure_ratio",
    "on_failure",
    "verification_timeout",
    "keep_old",
    "percentage",
    "steps",
    "interval",
    "promotion",
    "duration",
    "winner",
)
_HOOKS = ("pre", "post", "rollback")
_OPTIONS = (
    click.option(
        "--strategy",
        type=click.Choice(STRATEGY_TYPES),
        help="Update strategy (default: the app's, else rolling-update).",
    ),
    click.option("--max-surge", help="Rolling: number or percentage of extra replicas during the update."),
    click.option("--max-unavailable", help="Rolling: number or percentage of replicas that may be unavailable."),
    click.option("--order", type=click.Choice(["start-first", "stop-first"]), help="Rolling: update order."),
    click.option("--batch-delay", help="Rolling: pause between batches."),
    click.option("--monitor", help="Rolling: time to monitor the replicas after the last batch."),
    click.option("--min-healthy", help="Time that a replica must be healthy before it counts as ready."),
    click.option("--progress-deadline", help="Fail after this time without progress."),
    click.option("--max-failure-ratio", type=click.FloatRange(0, 1), help="Fraction of failed replicas to tolerate."),
    click.option(
        "--on-failure", type=click.Choice(["pause", "continue", "rollback"]), help="Action if the update fails."
    ),
    click.option("--verification-timeout", help="Blue-green: maximum time for the new replicas to become healthy."),
    click.option("--keep-old", help="Blue-green: time to keep the old replicas for a rollback."),
    click.option("--percentage", type=click.IntRange(1, 99), help="Canary: percentage of replicas in the first step."),
    click.option("--steps", metavar="N|P,P,…", help="Canary: number of steps, or their percentages."),
    click.option("--interval", help="Canary: pause between steps."),
    click.option(
        "--promotion",
        type=click.Choice(["health", "manual", "failure-ratio"]),
        help="Blue-green and canary: what starts the next step.",
    ),
    click.option(
        "--variant",
        "variants",
        multiple=True,
        metavar="[NAME=]IMAGE@PERCENT",
        help="A/B test: image and percentage of a variant (repeatable).",
    ),
    click.option("--duration", help="A/B test: duration."),
    click.option("--winner", type=click.Choice(["health", "manual"]), help="A/B test: how the winner is chosen."),
    click.option("--pre-hook", help="Shell command to run once before the update."),
    click.option("--post-hook", help="Shell command to run once after the update."),
    click.option("--rollback-hook", help="Shell command to run once after a rollback."),
)


add_strategy_options = combine_options(_OPTIONS)
"""A decorator that adds the strategy flags.

`make_strategy_body` pops their values from the command's options.
"""


def make_strategy_body(options: dict[str, Any], base: Mapping[str, Any] | None = None) -> dict[str, Any] | None:
    """Build the API's `strategy` by applying the flags on top of `base`, and remove them from `options`.

    `base` is ignored if the flags choose a different strategy type. Returns None if nothing is set. Raises
    click.UsageError for malformed flags.
    """
    kind, variants = options.pop("strategy"), options.pop("variants")
    fields = {name: value for name in _FIELDS if (value := options.pop(name)) is not None}
    hooks = {name: {"command": text} for name in _HOOKS if (text := options.pop(f"{name}_hook")) is not None}
    if hooks:
        fields["hooks"] = hooks
    base = base or {}
    if kind not in (None, base.get("type")):
        base = {}
    if kind is None and not fields and not variants:
        return dict(base) or None
    for name in ("max_surge", "max_unavailable"):
        if name in fields and fields[name].isdecimal():
            fields[name] = int(fields[name])
    if "steps" in fields:
        fields["steps"] = _parse_rollout_steps(fields["steps"])
    if variants:
        fields["variants"] = [_parse_variant(text) for text in variants]
    return {"type": kind or "rolling-update", **base, **fields}


def _parse_rollout_steps(text: str) -> int | list[int]:
    try:
        numbers = [int(part) for part in text.split(",")]
    except ValueError as error:
        raise click.UsageError(f"--steps: expected a number or percentages such as 10,50, got {text!r}") from error
    return numbers[0] if len(numbers) == 1 else numbers


def _parse_variant(text: str) -> dict[str, Any]:
    rest, at, percent = text.rpartition("@")
    if not at or not percent.removesuffix("%").isdecimal():
        raise click.UsageError(f"--variant: expected [NAME=]IMAGE@PERCENT, got {text!r}")
    name, equals, image = rest.rpartition("=")
    return {"image": image, "percentage": int(percent.removesuffix("%")), **({"name": name} if equals else {})}
