"""Tests the pure parts of the peer channel: frames, messages, the hello exchange and admission."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hivemind.peer.certificate_names import CertificateName
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection_limits import ConnectionLimiter, LogRateLimiter
from hivemind.peer.frames import FrameDecoder, FrameError, pack_frame
from hivemind.peer.hello_handshake import LocalHandshakeInfo, check_welcome, respond_to_hello
from hivemind.peer.messages import (
    Data,
    Hello,
    Ping,
    Refused,
    Request,
    Response,
    Welcome,
    decode_payload,
    encode_frame,
    make_data_frame_header,
)
from runtime.peers.errors import FrameTooLarge, PeerIncompatible, PeerUntrusted

US = LocalHandshakeInfo(node_id="b", cluster_id="alpha")
A = CertificateName(cluster_id="alpha", node_id="a")


@pytest.mark.slow
@given(st.lists(st.binary(min_size=1, max_size=50)), st.integers(1, 20))
def test_frames_survive_any_split_of_the_stream(payloads: list[bytes], size: int) -> None:
    wire = b"".join(pack_frame(payload) for payload in payloads)
    decoder = FrameDecoder(64)
    out: list[bytes] = []
    for start in range(0, len(wire), size):
        out += decoder.feed(wire[start : start + size])
    assert out == payloads
    assert decoder.buffered_bytes == 0


@given(st.lists(st.binary(min_size=1, max_size=50), min_size=1))
def test_the_missing_byte_count_never_exceeds_the_rest_of_the_frame(payloads: list[bytes]) -> None:
    decoder = FrameDecoder(64)
    for payload in payloads:
        wire, read = pack_frame(payload), 0
        while read < len(wire):
            missing = decoder.missing_bytes
            assert 0 < missing <= len(wire) - read
            out = decoder.feed(wire[read : read + missing])
            read += missing
        assert out == [payload]


def test_a_length_over_the_limit_is_an_error_before_anything_is_buffered() -> None:
    for wire in (b"\x00\x00\x00\x41", b"\xff\xff\xff\xff", b"\x00\x00\x00\x00"):
        with pytest.raises(FrameError, match="allowed are 1 to 64"):
            FrameDecoder(64).feed(wire)


@given(st.binary(max_size=200))
def test_any_bytes_decode_to_a_message_or_a_frame_error(payload: bytes) -> None:
    try:
        decode_payload(payload)
    except FrameError:
        return


@pytest.mark.parametrize(
    "payload", [b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\x92\x09\x81\x80\x01"]
)
def test_malicious_msgpack_is_a_frame_error(payload: bytes) -> None:
    with pytest.raises(FrameError):
        decode_payload(payload)


def test_messages_round_trip_and_newer_fields_are_ignored() -> None:
    for message in (
        Request(7, "raft", {"a": [1, b"x", None]}),
        Response(7, 1.5),
        Ping(),
        Data(b"x"),
        Hello(1, 2, "a", "alpha", "link"),
    ):
        (payload,) = FrameDecoder(1000).feed(encode_frame(message, 1000))
        assert decode_payload(payload) == message
    data = bytes(70_000)
    assert len(make_data_frame_header(len(data)) + data) == len(encode_frame(Data(data), 100_000))
    for length in (1, 300, len(data)):
        (payload,) = FrameDecoder(100_000).feed(make_data_frame_header(length) + data[:length])
        assert decode_payload(payload) == Data(data[:length])
    assert decode_payload(b"\x94\x04\x07\x01\xa3new") == Response(7, 1)
    with pytest.raises(FrameTooLarge, match="the limit is 100"):
        encode_frame(Data(bytes(200)), 100)


def test_a_hello_chooses_the_highest_common_version() -> None:
    newer = LocalHandshakeInfo(node_id="b", cluster_id="alpha", min_version=2, max_version=4)
    assert respond_to_hello(Hello(1, 3, "a", "alpha", "rpc"), A, newer) == Welcome(3, "b", "alpha")
    refused = respond_to_hello(Hello(1, 1, "a", "alpha", "rpc"), A, newer)
    assert refused == Refused("version", "you speak protocol versions 1 to 1, b speaks 2 to 4")


@pytest.mark.parametrize(
    ("hello", "certificate", "problem"),
    [
        (Hello(1, 1, "a", "alpha", "rpc"), None, "without a certificate"),
        (Hello(1, 1, "z", "alpha", "rpc"), A, "the certificate is for a, the hello says z"),
        (Hello(1, 1, "a", "beta", "rpc"), A, "the hello is of cluster beta, not of alpha"),
        (Hello(1, 1, "a", "alpha", "rpc"), CertificateName(cluster_id="beta", node_id="a"), "of cluster beta"),
    ],
)
def test_a_hello_must_match_the_certificate(hello: Hello, certificate: CertificateName | None, problem: str) -> None:
    refused = respond_to_hello(hello, certificate, US)
    assert isinstance(refused, Refused)
    assert refused.code == "untrusted"
    assert problem in refused.message


def test_the_dialling_side_checks_the_welcome() -> None:
    b = CertificateName(cluster_id="alpha", node_id="b")
    us = LocalHandshakeInfo(node_id="a", cluster_id="alpha")
    check_welcome(Welcome(1, "b", "alpha"), b, "b", us)
    with pytest.raises(PeerUntrusted, match="the node at its address is b"):
        check_welcome(Welcome(1, "b", "alpha"), b, "c", us)
    with pytest.raises(PeerUntrusted, match="the certificate is for b, the hello says c"):
        check_welcome(Welcome(1, "c", "alpha"), b, "c", us)
    with pytest.raises(PeerIncompatible, match="version 9"):
        check_welcome(Welcome(9, "b", "alpha"), b, "b", us)


def test_admission_limits_unauthenticated_peers_by_address_and_in_total() -> None:
    admission = ConnectionLimiter(PeerConfig(max_handshakes=3, max_handshakes_per_address=2, max_streams_per_address=1))
    assert admission.admit_connection("x") is None
    assert admission.admit_connection("x") is None
    assert admission.admit_connection("x") == "too many handshakes at once from this address"
    admission.end_handshake("x")
    assert admission.admit_connection("x") is None
    admission.end_handshake("x")
    admission.end_handshake("x")
    for address in "abc":
        assert admission.admit_connection(address) is None
    assert admission.admit_connection("d") == "too many handshakes at once"
    for address in "abc":
        admission.end_handshake(address)
    assert admission.unauthenticated_count == 0


def test_admission_limits_the_streams_of_an_address_but_not_its_calls() -> None:
    admission = ConnectionLimiter(PeerConfig(max_streams_per_address=1))
    with admission.count_open_stream("x"):
        assert not admission.accepts_stream("x")
        assert admission.accepts_stream("y")
        assert admission.admit_connection("x") is None
    assert admission.accepts_stream("x")


def test_log_lines_are_limited() -> None:
    budget = LogRateLimiter(burst=2, per_s=1)
    assert [budget.may_log_now(0.0) for _ in range(4)] == [True, True, False, False]
    assert budget.suppressed == 2
    assert budget.may_log_now(1.0)
    assert not budget.may_log_now(1.5)


def test_conflicting_settings_are_reported() -> None:
    PeerConfig().validate()
    with pytest.raises(ValueError, match="link_silence_s"):
        PeerConfig(ping_interval_s=2).validate()
    with pytest.raises(ValueError, match="rpc_server_idle_s"):
        PeerConfig(rpc_idle_s=200).validate()
