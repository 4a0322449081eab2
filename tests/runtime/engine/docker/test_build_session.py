"""Tests the build session with a gRPC client like BuildKit's. tests/e2e/test_base_images.py uses real engines."""

import pytest
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, TrailersReceived

from runtime.engine.docker.build_session import BuildSession

_AUTH = "/moby.filesync.v1.Auth"


def send_call(client, method):
    number = client.get_next_available_stream_id()
    client.send_headers(number, [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", method)])
    client.send_data(number, bytes(1000), end_stream=True)
    return number


@pytest.mark.parametrize(
    ("method", "local_only", "status", "body"),
    [
        ("/grpc.health.v1.Health/Check", True, b"0", b"\0\0\0\0\x02\x08\x01"),
        (f"{_AUTH}/GetTokenAuthority", True, b"12", b""),
        (f"{_AUTH}/Credentials", False, b"12", b""),
        (f"{_AUTH}/Credentials", True, b"7", b""),
        ("/moby.buildkit.secrets.v1.Secrets/GetSecret", False, b"12", b""),
    ],
)
def test_calls_are_served_beyond_the_initial_flow_control_window_and_after_cancellations(
    method, local_only, status, body
):
    session, client = BuildSession(local_only=local_only), H2Connection()
    client.initiate_connection()
    for _ in range(40):
        client.reset_stream(send_call(client, method))
        send_call(client, method)
        events = client.receive_data(session.handle(client.data_to_send()))
        heads = [dict(each.headers) for each in events if isinstance(each, ResponseReceived | TrailersReceived)]
        assert heads[-1][b"grpc-status"] == status
        assert b"".join(each.data for each in events if isinstance(each, DataReceived)) == body
