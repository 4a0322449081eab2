"""The steps from a request to its handler, also in batches and over WebSockets.

background.py      work that goes on after the response to its request, such as the hooks of a Helm release
batch.py           several operations in one request
call.py            a request as handlers see it
dispatcher.py      the steps from request to reply
audit_objects.py   names the objects of a command for the audit log
noun_routes.py     the routes that list a noun and get one of its rows
plain_noun.py      nouns whose rows are created, replaced and deleted as a whole
request_socket.py  requests over one WebSocket
sockets.py         the routes of WebSockets, and the checks before a WebSocket is accepted
"""
