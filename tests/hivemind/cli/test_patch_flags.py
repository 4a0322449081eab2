"""Tests that the flags of `hivemind set` change only the specified fields."""

import shlex

import click
import pytest

from hivemind.cli.commands.apps.update import update
from hivemind.cli.commands.stacks.fields import set_fields
from hivemind.cli.specs.patch_flags import make_service_change

CURRENT = {
    "health_check": {"tcp": {"port": 80}, "retries": 9},
    "env": {"OLD": "a"},
    "volumes": [{"name": "old", "mount_path": "/old"}],
    "routes": [{"domain": "example.com", "port": 80, "allow_from": ["10.0.0.0/8"]}],
}
_OF_THE_COMMAND = ("name", "stack", "detach", "timeout", "server", "token", "context", "namespace", "output")


def parse_flags(flags):
    options = set_fields.make_context("set", ["web", *shlex.split(flags)]).params
    return make_service_change(
        CURRENT, **{name: value for name, value in options.items() if name not in _OF_THE_COMMAND}
    )


def test_set_has_the_flags_of_app_update():
    own, other = ({flag for each in command.params for flag in each.opts} for command in (set_fields, update))
    assert other - own == {"--file", "-f", "--add", "--unset"}


@pytest.mark.parametrize(
    ("flags", "patch"),
    [
        ("-v new:/new", {"volumes": {"/new": {"name": "new", "mount_path": "/new"}}}),
        (
            "--health-http /up",
            {"health_check": {"http": {"path": "/up", "headers": {"Hivemind-Host": "auto"}}, "retries": 9}},
        ),
        ("--health-retries 9", {"health_check": CURRENT["health_check"]}),
        ("-e A=1 --env-rm B", {"env": {"A": "1", "B": None}}),
        ("--autoscale off --database off", {"autoscale": None, "database": None}),
        ("--replicas 0 --no-rebalance", {"replicas": 0, "rebalance": False}),
        (
            "--field user=1000 --field pids-limit=9 --field env.A=[1]",
            {"user": "1000", "pids_limit": 9, "env": {"A": "[1]"}},
        ),
        ("""--field 'readiness_check={"command": "true"}'""", {"readiness_check": {"command": "true"}}),
        ("--remove ports.80/tcp --remove health_check", {"ports": {"80/tcp": None}, "health_check": None}),
        ("-- serve --debug=false", {"args": ["serve", "--debug=false"]}),
    ],
)
def test_flags_become_a_patch(flags, patch):
    assert parse_flags(flags) == {"patch": patch}


def test_domains_keep_their_access_rules_and_redirects_get_a_scheme():
    change = parse_flags(
        "--domain example.com=81 --redirect www.example.com=example.com --redirect http://a.test=b.test/x"
    )
    assert change["routes"][0] == CURRENT["routes"][0] | {"port": 81}
    assert [each["redirect"] for each in change["routes"][1:]] == ["https://example.com", "http://b.test/x"]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--field colour=red", "--field: colour: expected one of the fields"),
        ("--field pids_limit=many", "--field: pids_limit: expected `int | null`"),
        ("--field user", "expected FIELD=VALUE"),
        ("--remove image", "--remove: image: expected `str`"),
        ("--remove volumes -v a:/a", "either remove volumes or change its entries"),
        ("--redirect www.example.com", "expected FROM=TO"),
    ],
)
def test_bad_flags_name_the_field(flags, message):
    with pytest.raises(click.UsageError) as error:
        parse_flags(flags)
    assert message in error.value.message
