"""Tests that user text is escaped in mail, syslog messages, YAML and container resolver files."""

import email
import email.policy
import re

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from api.formats import go_yaml
from consensus.model import container_value_parsers
from consensus.model.alert import Alert, Severity
from consensus.model.alert_receiver import EmailTarget
from hivemind.alerting import message_formats
from hivemind.alerting.pending_notifications import AlertNotification
from hivemind.exports import log_formats
from hivemind.exports.log_lines import LogChunk, LogOrigin, LogPosition
from hivemind.terminal.printing import format_yaml
from runtime.container_access import LogLine

FRAGMENTS = [
    *"a1 \t\r\n\0\x1b\x85\u2028\ufeff\"'\\]:#-|&*%ü😀",
    *("=?utf-8?q?", "=0D=0A", "=0A", "?=", "Bcc: x@other.test", "---", "...", "no", "1e3", "x" * 70),
]
TEXT = st.lists(st.sampled_from(FRAGMENTS), max_size=8).map("".join)


@pytest.mark.slow
@given(TEXT)
@example("=?utf-8?q?=0D=0ABcc:_x@other.test?=")
@example("=?utf-8?q?=0A=0Abody?=")
def test_an_alert_adds_no_header_to_its_mail(text):
    alert = Alert(id="a", severity=Severity.WARNING, resource="app/web", message=text, created_at_s=1.0)
    target = EmailTarget(server="mail.test", to=["ops@own.test"], sender="hivemind@own.test")
    message = message_formats.format_email(AlertNotification([alert], [], []), target, 1.0)
    received = email.message_from_bytes(message.as_bytes(), policy=email.policy.default)
    assert received.keys() == message.keys()
    assert str(received["Subject"]).isprintable()


SYSLOG = re.compile(
    r'<\d+>1( [!-~]+){5} \[hivemind@\d+ namespace="(?P<namespace>([^"\\\]]|\\.)*)" id="([^"\\\]]|\\.)*"\] (?P<text>.*)',
    re.DOTALL,
)
"""The grammar of RFC 5424, section 6."""


@given(TEXT, TEXT)
def test_a_line_is_one_syslog_message(name, text):
    origin = LogOrigin(node=name, container=name, id=name, namespace=name, app=name)
    part = LogChunk(origin, LogPosition(0.0, 0), [LogLine("stdout", 1.0, text.encode())])
    length, _, message = log_formats.frame_syslog_messages(log_formats.encode_syslog([part], name)).partition(b" ")
    found = SYSLOG.fullmatch(message.decode())
    assert (int(length), found["text"]) == (len(message), text)
    assert re.sub(r"\\(.)", r"\1", found["namespace"]) == name


@pytest.mark.slow
@given(st.dictionaries(TEXT, TEXT | st.lists(TEXT, max_size=2), max_size=3))
@example({"a": "\x85😀"})
def test_generated_yaml_round_trips(value):
    assert yaml.safe_load(format_yaml(value)) == value
    # Charts put a line break after `toYaml`, which gives a final block of text its own back.
    assert go_yaml.load(go_yaml.dump({"a": value, "z": 1})) == {"a": value, "z": 1}


@pytest.mark.parametrize("name", ["host_name", "host_address", "resolver", "search_domain", "resolver_option"])
@given(st.sampled_from(["", "a", "10.0.0.1", "fe80::1%", "fe80::1%a", "::1%", "ndots:"]), TEXT)
@example("fe80::1%", "a\nnameserver 192.0.2.1")
def test_values_for_hosts_and_resolv_conf_are_single_tokens(name, start, text):
    try:
        getattr(container_value_parsers, name)(start + text)
    except ValueError:
        return
    assert re.fullmatch(r"[A-Za-z0-9_.:%-]+", start + text)
