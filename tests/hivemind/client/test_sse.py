"""Tests parsing the subset of Server-Sent Events (WHATWG HTML, 9.2.6) that the server sends."""

from hivemind.client.sse import ClientEvent, Lines


def _parse_events(lines: Lines, text: str) -> list[ClientEvent]:
    return [event for line in text.split("\n") if (event := lines.take(line)) is not None]


def test_events_have_the_same_names_as_on_the_websocket() -> None:
    text = 'event: container.health_changed\nid: e.7.1\ndata: {"id": "c"}\n\n'
    assert _parse_events(Lines(None), text) == [ClientEvent("e.7.1", "container_health_changed", {"id": "c"})]


def test_an_id_alone_advances_the_resume_position() -> None:
    lines = Lines("e.1.0")
    assert _parse_events(lines, ": heartbeat\nid: e.9.0\n\n") == []
    assert lines.last_id == "e.9.0"


def test_an_unterminated_event_is_dropped() -> None:
    lines = Lines(None)
    assert _parse_events(lines, 'event: gap\nid: e.1.0\ndata: {"after": "x"}') == []
    assert _parse_events(lines, "\n\nevent: gap\n\n") == [ClientEvent("e.1.0", "gap", {"after": "x"})]


def test_multiline_data_is_joined() -> None:
    assert _parse_events(Lines(None), 'event: node.left\ndata:{\ndata: "a": 1}\n\n') == [
        ClientEvent(None, "node_left", {"a": 1})
    ]


def test_wherever_a_stream_breaks_it_resumes_after_the_last_complete_event() -> None:
    data = "".join(f'event: node.left\nid: e.{n}.0\ndata: {{"a": "\u2028\x85"}}\n\n' for n in (1, 2)).encode()
    for cut in range(len(data) + 1):
        lines = Lines("e.0.0")
        events = list(filter(None, map(lines.take, lines.split(data[:cut]))))
        assert lines.last_id == f"e.{len(events)}.0"
        events += filter(None, map(lines.take, lines.split(data[cut:])))
        assert [event.data for event in events] == [{"a": "\u2028\x85"}] * 2
