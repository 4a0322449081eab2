"""Live cluster events for clients.

feed.py       the events for one client: filtered, from a position in the history, then live
frames.py     encodes each event once for all clients
reference.py  the meaning and the fields of each event type
sse.py        Server-Sent Events
websocket.py  WebSockets
"""
