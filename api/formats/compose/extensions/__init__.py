"""The `x-hivemind` extension fields of compose files.

backup_settings.py    a stack's backup settings, from the top-level `x-hivemind.backup` key of its compose file
databases.py          managed database settings of compose services: `database` and `without_copy` under `x-hivemind`
durable_responses.py  applies the `x-hivemind.durable_responses` key of a compose file to its HTTP routes
image_updates.py      applies `x-hivemind.image_updates`, a compose file's policy for automatic image updates
progress_deadline.py  applies `x-hivemind.progress_deadline`, the time limit for a compose service's rollout to progress
routes.py             builds the HTTP routes of compose services, from `x-hivemind` or else from Traefik labels
schedules.py          translates compose services with `x-hivemind.schedule` into scheduled jobs
volume_settings.py    reads volume policies, such as replication, from the `x-hivemind` keys of a compose file
"""
