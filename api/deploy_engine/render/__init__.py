"""The stack renderer: a pure function from a stack's files (its source) and settings to its desired objects.

Every deploy calls `stack.render`, whether it brings new files, changes a setting or rolls back. The renderer never sees
the cluster state or the running specs, so its result depends only on its arguments, and no setting needs an undo
operation. Passwords and ports are allocated outside it. Clone and preview isolation, and admission checks, come after
it.

stack.py               `render`, with its inputs and result
variables.py           applies changed stack variables to objects that a client has already interpolated
settings.py            applies per-service settings: added services, patches, routes, variables, limits and database
                       URLs
service_extensions.py  derives a worker or cron job from the service that it extends
database_passwords.py  mounts the passwords of the add-on databases that containers refer to
manual_changes.py      reapplies a running service's manual changes to its newly rendered spec
"""
