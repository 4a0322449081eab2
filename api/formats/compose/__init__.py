"""Deploy Docker Compose projects as stacks: groups of apps, volumes, secrets and configs in one namespace.

A stack has no row of its own in the replicated state; only its deploys do. Its apps are ordinary apps with the label
``hivemind.stack``, so every app feature works for them. "Adoption" means taking over a project that is running under
``docker compose``, including its data. `x-hivemind` is the compose extension key for Hivemind's own settings.

loader/              loads compose projects as ``docker compose config`` does
adoption.py          plans the adoption of a compose project; adoption_search.py: finds the project
adoption_fields.py   compares the project's containers with the services; adoption_images.py: keeps their images
adoption_plan.py     plans where the project's data goes; adoption_sharing.py: finds data that other containers use
adoption_types.py    the request and response types of an adoption
adoption_neighbours.py  finds the connections to other containers that an adoption would break
aliases.py           the network aliases of a project's services
backup_settings.py   parses `backup` in `x-hivemind`
build_notes.py       validates a change of the build settings, and reports when it takes effect
build_secret_values.py  database passwords for build secrets, and their digest for the build cache
build_references.py  substitutes secret variables into a build request
databases.py         parses the `database` setting of services, and finds the services that could use it
decrypted_files.py   keeps decrypted values out of a stack's exported files
deploy_steps.py      the later steps of an atomic deploy, which the leader executes
deploying.py         deploys a compose project as a stack
devices.py           parses the devices and GPUs of a service
files.py             the text of a compose file, together with its accompanying files
import_0_7.py        reconstructs the source of a stack that was deployed by version 0.7.0
image_updates.py     parses `image_updates`, per service and as a file-wide default
model.py             the project in the format that ``docker compose config --format json`` prints
networks.py          a project's networks and their members
node_paths.py        warnings about the host paths that services mount
one_off.py           prepares a one-off container of a service, as `docker compose run` does
other_keys.py        warnings about compose service keys that Hivemind does not support
project.py           converts a compose project into the objects of a stack
reading.py           parses a compose file and its accompanying files that a client sent as text
redirect_regex.py    converts Traefik's RedirectRegex middleware into route redirects
durable_responses.py  parses `durable_responses` in `x-hivemind`, the default for routes
progress_deadline.py  parses `progress_deadline` in a service's `x-hivemind`
readings.py          parses a stack's files with two different sets of variables
renderings.py        the stored source and rendered specs that a deploy starts from
rollbacks.py         rolls back a stack, including its stored files
routes.py            builds a service's routes from `x-hivemind`, or else from its Traefik labels
schedules.py         converts services with a schedule into jobs
secrecy.py           keeps the secret variables of files and services secret when their values are set
secret_fields.py     substitutes secret variables into fields that cannot hide their values
service.py           converts a compose service into an app
settings_change.py   changes a stack's settings by redeploying its stored source
settings_export.py   adds a stack's settings to its exported files
settings_render.py   renders a stack for a settings change, and reapplies its manual changes
settings_rollback.py  decides what happens to a stack's settings in a rollback
settings_view.py     the API's view of a stack's settings, each with its source
shared_network.py    joins services that share one network
shared_volumes.py    warnings about volumes that several projects would share under docker compose
spec_export.py       exports the spec of an app or job as a compose service
stored_files.py      the files that a stack was deployed from
stored_stack.py      renders a stack's stored source
stored_variables.py  the secret variables that a stack stores for its files
strangers.py         detects different projects that are accidentally deployed to the same stack
traefik.py           converts the Traefik labels of compose services into routes
traefik_forward_auth.py  converts Traefik's middleware for external authentication servers
traefik_headers.py   converts Traefik's `headers` middleware into response headers and CORS settings
traefik_labels.py    groups Traefik labels by router, service and middleware, as Traefik does
traefik_middlewares.py  converts the middlewares of a Traefik router into route settings
traefik_overlaps.py  checks that a request matches the same route as it would under Traefik
traefik_patterns.py  converts Traefik's path and URL rewriting middlewares into regular expressions of routes
traefik_rules.py     converts the rules of Traefik routers into domains and paths
traefik_service.py   recognises the service that runs Traefik
traefik_static.py    reads the static configuration of a project's Traefik from its file, flags or variables
translation.py       translates a project into stack objects, using the stack's current state in the cluster
undo.py              undoes the last change to a stack's code or settings
unselected.py        the information that a deploy of selected services needs about the other services
url_patterns.py      applies the regular expressions in Traefik labels to URLs
volume_names.py      resolves a volume's `name:` to its current key in the cluster state
volume_settings.py   parses the volume settings in `x-hivemind`, per volume and as a file-wide default
web_ports.py         finds the service ports that a domain could be routed to
"""
