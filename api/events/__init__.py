"""Streams live cluster events to API clients.

feed.py             one client's events: filtered, replayed from a position in the history, and then live
frames.py           encodes each event once for all clients
payload_schemas.py  the meaning and the fields of each event type
sse.py              delivery as Server-Sent Events
websocket.py        delivery over WebSockets
"""
