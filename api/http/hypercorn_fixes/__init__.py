"""Workarounds for bugs of hypercorn 0.18 and of quart-trio 0.12 and 0.13 that matter for a public API.

connection.py           timeouts for idle and slow clients, and a time limit for the shutdown
early_answers.py        responses that are sent before the request's body was read; drains the rest of the body
app_task.py             cancels the task of a request when its client disconnects
websocket_messages.py   empty binary messages, and a limit for messages that the app has not read
"""
