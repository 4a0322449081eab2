"""Tests that clients prefer an up-to-date node, and that CLI clients wait through outages."""

import json
import re
from pathlib import Path

import httpx2
import pytest

import hivemind
from hivemind.client import ApiError, ServerUnreachable, SyncClient, UnexpectedAnswer
from hivemind.client.continuity import OUTAGE_S, Continuity
from hivemind.client.multiplexed import CONTENT_TYPE

REFUSED = httpx2.ConnectError("refused")


def make_response(status=200, *, index=5, leader="a", headers=None):
    headers = {"X-Hivemind-Index": str(index), "X-Hivemind-Leader": leader, **(headers or {})}
    return httpx2.Response(status, json={"success": status == 200, "data": index}, headers=headers)


class ScriptedServer(SyncClient):
    """Gets `outcomes` in turn, and the last one for ever. Pauses take no time."""

    def __init__(self, *outcomes, hosts="a", **options):
        super().__init__(*(f"http://{each}" for each in hosts), transport=httpx2.MockTransport(self._take), **options)
        self.outcomes, self.sent, self.paused_s = list(outcomes), [], 0.0

    def _take(self, request):
        self.sent.append(request)
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome(request) if callable(outcome) else outcome

    def _pause(self, seconds):
        self.paused_s += seconds


@pytest.mark.parametrize("status", [200, 401, 404, 503])
def test_an_up_to_date_node_is_preferred(status):
    client = ScriptedServer(make_response(status, leader=""), REFUSED, make_response(index=9), hosts="abc")
    assert (client.get("/apps"), client.server) == (9, "http://c")


def test_stale_reads_remain_available():
    remarks = []
    assert (
        ScriptedServer(make_response(leader=""), hosts="ab", continuity=Continuity(remarks.append))
        .request("GET", "/apps")
        .stale
    )
    assert remarks == ["warning: http://a has no leader, so its state may be stale"]
    with pytest.raises(ApiError) as missing:
        ScriptedServer(make_response(404, leader=""), hosts="ab").get("/apps/web")
    assert missing.value.stale


def test_a_stale_node_cannot_refuse_a_write_that_may_have_succeeded():
    assert (
        ScriptedServer(httpx2.ReadError("reset"), make_response(404, leader=""), make_response()).delete("/apps/web")
        == 5
    )


@pytest.mark.parametrize(
    "setback",
    [
        REFUSED,
        httpx2.ReadTimeout("frozen"),
        httpx2.Response(502, text="from a proxy"),
        make_response(429, headers={"Retry-After": "12", "X-RateLimit-Remaining": "0"}),
        make_response(404, leader=""),
        make_response(leader=""),
        make_response(index=4),
    ],
)
def test_a_command_waits_and_prints_one_notice(setback):
    remarks = []
    client = ScriptedServer(
        make_response(), *[setback] * 20, make_response(index=9), continuity=Continuity(remarks.append)
    )
    assert ([client.get("/apps"), client.get("/apps")], len(remarks)) == ([5, 9], 1)


def test_a_command_times_out_and_does_not_wait_twice():
    client = ScriptedServer(make_response(), REFUSED, continuity=Continuity(print))
    client.get("/apps")
    for _ in range(2):
        with pytest.raises(ServerUnreachable):
            client.get("/apps")
    assert OUTAGE_S / 2 < client.paused_s <= OUTAGE_S


def test_a_lockout_is_not_retried():
    locked = make_response(429, headers={"Retry-After": "60", "X-RateLimit-Remaining": "90"})
    with pytest.raises(ApiError):
        ScriptedServer(locked, make_response(), continuity=Continuity(print)).post("/auth/login")


def test_a_command_moves_to_a_saved_node_and_stays_there():
    continuity = Continuity(print, lambda: ["http://b"])
    client = ScriptedServer(make_response(), REFUSED, make_response(), continuity=continuity)
    client.get("/apps")
    client.post("/scale")
    assert client.sent[1].headers["Idempotency-Key"] == client.sent[-1].headers["Idempotency-Key"]
    assert ScriptedServer(make_response(), continuity=continuity).server == "http://b"


def test_every_command_gets_its_clients_from_the_session():
    """Only those wait through outages. `wait` has a loop of its own, and the daemon repeats a deploy from git."""
    root = Path(hivemind.__file__).parent
    files = [
        each for name in ("cli", "deploying", "git_deploy_worker", "progress") for each in (root / name).rglob("*.py")
    ]
    found = {str(each.relative_to(root)) for each in files if re.search(r" (Plain|Sync)?Client\(", each.read_text())}
    assert found == {
        "cli/connection/session.py",
        "cli/commands/monitoring/status.py",
        "git_deploy_worker/main.py",
    }


def make_log_frame(channel, payload):
    return bytes([channel, 0, 0, 0, 0, 0, 0, len(payload)]) + payload


def send_log(*frames):
    return httpx2.Response(200, content=b"".join(frames), headers={"Content-Type": CONTENT_TYPE})


BEGIN = make_log_frame(4, b'{"cursor":{"":0}}')
BATCHES = [
    make_log_frame(1, b"one\n") + make_log_frame(4, b'{"cursor":{"":1}}'),
    make_log_frame(2, b"two\n") + make_log_frame(4, b'{"cursor":{},"end":true}'),
]


def test_a_log_is_resumed_wherever_it_breaks():
    def resume(request):
        return send_log(
            make_log_frame(4, b'{"cursor":{}}'), *BATCHES[json.loads(request.headers["X-Hivemind-Log-Cursor"])[""] :]
        )

    whole, client = b"".join(BATCHES), ScriptedServer(hosts="ab")
    for cut in range(len(whole) + 1):
        client.outcomes = [send_log(BEGIN, whole[:cut]), resume]
        with client.follow_logs("c") as lines:
            assert list(lines) == ["one", "two"], cut


def test_an_older_node_does_not_repeat_a_log():
    client = ScriptedServer(send_log(BEGIN, BATCHES[0]), send_log(make_log_frame(1, b"one\n")))
    with pytest.raises(UnexpectedAnswer, match="too old"), client.follow_logs("c") as lines:
        list(lines)
