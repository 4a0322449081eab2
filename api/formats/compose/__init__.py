"""Compose projects as stacks: apps, volumes, secrets and configs in their own namespace.

Only a stack's deploys have rows. Its apps carry the label ``hivemind.stack``, so every app feature works for them.

loader/              loads compose projects as ``docker compose config`` does
adoption.py          plans the adoption of a compose project; adoption_search.py: finds the project
adoption_fields.py   compares its containers with the services; adoption_images.py: keeps their images
adoption_plan.py     which of its data goes where; adoption_sharing.py: which data other containers use, too
adoption_types.py    the requests and responses of an adoption
adoption_neighbours.py  the connections that an adoption would cut
aliases.py           the network aliases of a project's services
backup_settings.py   `backup` in `x-hivemind`
build_notes.py       checks a change of the build settings, and says when they take effect
build_secret_values.py  database passwords for build secrets, and their digest for the cache
build_references.py  fills secret variables into a request for a build
databases.py         `database` of services, and the services that could have it
decrypted_files.py   keeps decrypted values out of a stack's exported files
deploy_steps.py      the later steps of an atomic deploy, which the leader executes
deploying.py         deploys a compose project as a stack
devices.py           reads the devices and GPUs of a service
files.py             a compose file as text, with the files beside it
import_0_7.py        derives the source of a stack that version 0.7.0 has deployed
image_updates.py     `image_updates` of services, and at the top of a compose file for all of them
model.py             the project as ``docker compose config --format json`` prints it
networks.py          a project's networks and their members
node_paths.py        warnings about the host paths that services mount
one_off.py           prepares a one-off container of a service, as `docker compose run` does
other_keys.py        notes on the keys of a compose service that are not honoured
project.py           turns a compose project into the objects of a stack
reading.py           reads a compose file that a client sent as text, with the files beside it that it sent, too
redirect_regex.py    reads the middleware RedirectRegex of Traefik as redirects of routes
durable_responses.py  `durable_responses` in `x-hivemind`, as the default of routes
progress_deadline.py  `progress_deadline` in `x-hivemind` of services
readings.py          reads a stack's files with two sets of variables
renderings.py        the source and the rendered specs from which a deploy starts
rollbacks.py         rolls a stack back, with its stored files
routes.py            the routes of services: those in `x-hivemind`, or else what labels of Traefik ask for
schedules.py         services with a schedule, which become jobs
secrecy.py           keeps the secret variables of files and services secret when they are set
secret_fields.py     fills secret variables into the fields that cannot hide them
service.py           turns a service of a compose file into an app
settings_change.py   changes a stack's settings by a deploy of its stored source
settings_export.py   adds the settings to the exported files
settings_render.py   renders a stack for such a change, and reapplies its manual changes
settings_rollback.py  what a rollback does with the settings
settings_view.py     the settings as the API shows them, each with its source
shared_network.py    joins services that share one network
shared_volumes.py    warnings about volumes that projects would share under docker compose
spec_export.py       writes the spec of an app or job as a service
stored_files.py      the files that a stack was deployed from
stored_stack.py      renders a stack's stored source
stored_variables.py  the secret variables that a stack keeps for its files
strangers.py         detects different projects that accidentally share a stack
traefik.py           reads the labels of Traefik on services of compose files as routes
traefik_forward_auth.py  reads its middleware that asks a login server
traefik_headers.py   reads its middleware `headers` as response headers and CORS settings
traefik_labels.py    groups the labels of Traefik by router, service and middleware, as Traefik does
traefik_middlewares.py  reads the middlewares of a router as settings of routes
traefik_overlaps.py  compares the route that a request gets with the router that Traefik chooses for it
traefik_patterns.py  reads its middlewares that change paths and URLs as regular expressions of routes
traefik_rules.py     reads the rules of Traefik's routers as domains and paths
traefik_service.py   recognises the service that runs Traefik
traefik_static.py    reads the static configuration of a compose file's Traefik: its file, flags or variables
translation.py       translates a project with what the cluster knows about its stack
undo.py              undoes the last change of a stack's code or settings
unselected.py        what a deploy of some services needs to know of the others
url_patterns.py      applies the regular expressions in labels of Traefik to URLs
volume_names.py      finds the volume that `name:` means, whatever its key is today
volume_settings.py   `x-hivemind` of volumes, and at the top of a compose file for all of them
web_ports.py         the ports to which a domain could lead
"""
