"""Tests which inferred ports a container must open before it is ready, and when that wait ends."""

import shlex
from functools import partial

import pytest
import trio

from consensus.queries.apps.expected_ports import ExpectedPorts
from runtime.engine.base import ImageRef
from runtime.health.inferred_ports import list_awaited_image_ports, plan_port_wait
from runtime.health.postgres_ping import is_rejecting_connections


@pytest.mark.parametrize(
    ("own", "given", "is_server"),
    [
        ("gunicorn app", "", True),
        ("postgres", "-c max_connections=9", True),
        ("postgres", "docker-entrypoint.sh postgres -c fsync=on", True),
        ("redis-server", "sh -c 'exec /usr/bin/redis-server --requirepass $X'", True),
        ("gunicorn app", "sh -c 'manage.py migrate && gunicorn app'", True),
        ("gunicorn app", "uvicorn app --port 8000", True),
        ("gunicorn app", "manage.py runserver 0.0.0.0:8000", True),
        ("gunicorn app", "celery worker", False),
        ("gunicorn app", "wait-for web:8000 -- celery worker", False),
        ("bundle exec puma", "bundle exec sidekiq", False),
        ("postgres", "sh -c 'while :; do pg_dump -U postgres; done'", False),
        ("", "worker", False),
    ],
)
def test_expose_counts_only_for_the_server_of_the_image(own, given, is_server):
    image = ImageRef(
        image_id="", digest=None, architecture="", ports=(8000,), entrypoint=("init",), command=tuple(own.split())
    )
    assert list_awaited_image_ports(image, None, shlex.split(given) or None) == (8000,) * is_server


def plan_wait(*, previous=None, declared=(), image=(), has_check=False, has_awaited=False, **more):
    known = None if previous is None else frozenset(previous)
    expected = ExpectedPorts(
        replica="a", previous=known, declared=frozenset(declared), may_use_image=bool(image), **more
    )
    return plan_port_wait(expected, frozenset(image), has_check=has_check, has_awaited=has_awaited)


@pytest.mark.parametrize(
    "facts",
    [
        {},
        {"previous": [], "declared": [80]},
        {"previous": [80], "has_check": True},
        {"declared": [80], "has_awaited": True},
    ],
)
def test_without_a_reason_nothing_is_awaited(facts):
    assert plan_wait(**facts) is None


@pytest.mark.parametrize(
    ("facts", "seen", "after_s"),
    [
        ({"previous": [80, 9100]}, [80, 9100], 0),
        ({"previous": [80, 9100]}, [9100], 60),
        ({"previous": [80], "has_awaited": True}, [], None),
        ({"previous": [80]}, [81], 10),
        ({"previous": [80], "declared": [81]}, [81], 0),
        ({"previous": [80, 40000]}, [80, 41000], 0),
        ({"previous": [80, 40000]}, [41000], 60),
        ({"previous": [50051]}, [], None),
        ({"declared": [80, 81]}, [80], 10),
        ({"image": [80, 443]}, [8080], 0),
        ({"is_postgres": True, "has_check": True}, [], None),
        ({"is_postgres": True}, [5433], 0),
    ],
)
def test_the_wait_ends_when_no_further_port_is_likely(facts, seen, after_s):
    wait = plan_wait(**facts)
    assert next((each for each in range(100) if wait.has_opened_all_ports(frozenset(seen), each)), None) == after_s


def make_error(code):
    fields = b"SFATAL\0C" + code + b"\0Mno\0\0"
    return b"E" + (4 + len(fields)).to_bytes(4) + fields


@pytest.mark.parametrize(
    ("response", "rejects"),
    [(make_error(b"57P03"), True), (b"", True), (make_error(b"28000"), False), (b"R\0\0\0\x08\0\0\0\0", False)],
)
async def test_a_postgres_in_recovery_is_not_ready(nursery, response, rejects):
    async def respond(stream):
        await stream.receive_some()
        await stream.send_all(response[:7])
        await stream.send_all(response[7:])

    (listener,) = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
    assert await is_rejecting_connections(*listener.socket.getsockname(), is_postgres=True) is rejects
    # Another program may use the port, and never respond.
    assert await is_rejecting_connections(*listener.socket.getsockname()) is (rejects and bool(response))
