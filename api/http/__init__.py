"""Generic HTTP handling: requests, responses, errors and the conventions that all endpoints share.

hypercorn_fixes/      workarounds for bugs in hypercorn 0.18 and quart-trio 0.12 and 0.13 that affect a public API
body.py               decodes JSON request bodies into Structs, with errors that name the invalid field
body_values.py        rejects body values that are well-typed but unusable, such as control characters
streamed_bodies.py    streamed response bodies of any length
shutdown_signal.py    wakes long-running responses when the server shuts down
compression.py        compresses large responses for clients that accept it (RFC 9110, 12.5.3; zstd: RFC 8878)
connection.py         handles one HTTP request over ASGI: reads a Request and sends a Reply
cors.py               CORS: which other origins may call this API from a browser
errors.py             the HTTP status and error code of every exception
leader_contact.py     decides when streams must report that the node has no leader
longpoll.py           ``?wait=<index>``: delays the response until the node has applied a later Raft log entry
match_only_rule.py    a Werkzeug URL rule that only matches URLs, and starts faster
parameter.py          declarations of a route's query parameters
proxies.py            finds the client's address and scheme behind reverse proxies
query.py              parses query parameters
request.py            an HTTP request as the server received it
responses.py          handler results, the JSON envelope, and the reply that is sent to the client
sliding_window.py     a sliding-window rate limiter
timestamp_parsing.py  parses timestamps from clients
api_version.py        checks the API version that a client requests: ``Accept: application/json; version=1.0``
"""
