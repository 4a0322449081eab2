"""Tests querying and truncating the proxy's access log."""

import json
from pathlib import Path

import pytest

from runtime.proxy import access_log
from runtime.proxy.access_log import AccessLog
from runtime.proxy.access_log_types import RequestQuery


def make_log_line(number: int, *, target: str = "default:web:0a", status: int = 200, path: str = "/") -> str:
    fields = {
        "at": 1000.0 + number,
        "target": target,
        "replica": "<NOSRV>" if status == 503 else "web.1.aa",
        "client": "192.0.2.7",
        "method": "GET",
        "host": "shop.example.com",
        "path": path,
        "status": status,
        "bytes": 300,
        "total_ms": 250,
        "response_ms": -1 if status == 503 else 200,
        "protocol": "HTTP/2.0",
        "tls": 1,
        "end": "--",
        "agent": "curl",
    }
    return json.dumps(fields, separators=(",", ":")) + "\n"


def make_query(**more: object) -> RequestQuery:
    return RequestQuery(**{"namespace": "default", "app": "web", "limit": 100, **more})  # type: ignore[arg-type]


def test_the_newest_requests_of_an_app_are_returned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log, "_CHUNK_BYTES", 100)
    log = AccessLog(tmp_path / "requests.log")
    assert log.read(make_query()) == []
    foreign = make_log_line(3, target="shop:web:0b", path='/"target":"default:web:')
    content = [
        make_log_line(1),
        make_log_line(2, status=503),
        foreign,
        "Server x is DOWN\n",
        make_log_line(4, path="/é"),
        make_log_line(5)[:80],
    ]
    (tmp_path / "requests.log").write_text("".join(content))
    found = log.read(make_query())
    assert [(each.ended_at_s, each.status, each.replica, each.response_s) for each in found] == [
        (1001.25, 200, "web.1.aa", 0.2),
        (1002.25, 503, "", None),
        (1004.25, 200, "web.1.aa", 0.2),
    ]
    assert found[-1].path == "/é"
    assert [each.ended_at_s for each in log.read(make_query(limit=2))] == [1002.25, 1004.25]
    assert [each.ended_at_s for each in log.read(make_query(since_s=1002.25))] == [1004.25]
    assert [each.status for each in log.read(make_query(status="5"))] == [503]


def test_no_line_is_lost_when_the_log_is_truncated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log, "MAX_BYTES", 2000)
    path = tmp_path / "requests.log"
    log = AccessLog(path)
    with path.open("a") as haproxy:
        for number in range(12):
            haproxy.write(make_log_line(number))
            haproxy.flush()
            log.limit()
    assert path.stat().st_size < 2000
    assert [each.ended_at_s for each in log.read(make_query())] == [1000.25 + number for number in range(12)]
