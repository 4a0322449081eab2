"""Workarounds for bugs in hypercorn 0.18 and quart-trio 0.12 and 0.13 that affect a public API.

connection.py           timeouts for idle and slow clients, and a time limit for the shutdown
early_responses.py      allows responding before the request body is read, and drains the rest of the body
app_task.py             cancels a request's task when its client disconnects
websocket_messages.py   delivers empty binary messages, and limits the messages that the app has not read
"""
