"""The pure function that turns a stack's source and its settings into the stack's objects.

Every deploy calls `stack.render`, whether it brings new files, changes a setting or rolls back. It never sees the
cluster's state or the running specs, so its result depends only on its arguments, and no setting needs an inverse.
Passwords and ports are allocated outside of it. Isolation of clones and previews, and admission, follow it.

stack.py       `render`, and its inputs and result
variables.py   applies changed stack variables to objects that a client has already interpolated
settings.py    applies the settings of services: added services, patches, routes, variables, limits and database URLs
extensions.py  derives a worker or cron job from the service that it extends
passwords.py  gives containers the passwords of the added databases that they refer to
manual.py      reapplies the manual changes of a running service to its new render
"""
