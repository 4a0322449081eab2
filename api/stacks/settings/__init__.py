"""Stack settings: the variables, domains and service fields that users set outside the stack's files.

export.py            exports a stack's settings into its compose files, in a form that docker compose can read
rendering.py         computes a stack's new specs after a settings change, preserving manual changes to its services
rollback.py          decides which settings a rollback restores or keeps
rollback_secrets.py  keeps the current secrets through a rollback, or names those that return to an earlier value
service_export.py    exports the spec of an app or job as a compose service
view.py              API views of the settings, which show where each value was defined
"""
