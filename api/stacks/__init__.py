"""Operations on stacks: deploys, rollbacks, settings, adoption and installation from the catalog.

A stack is a set of apps, volumes, secrets and configs in one namespace. `api/formats` parses its files, and
`api/deploy_engine` plans and commits the resulting changes.

adoption/                     adoption of a running docker compose project as a stack, with its data
catalog/                      the app catalog: deploys Coolify and Dokploy templates as ordinary stacks
mounts/                       refuses deploys that would strand or split the data of mounts, and records its homes
settings/                     the variables, domains and service fields that users set outside a stack's files
source/                       the files and specs that are stored with a stack, from which it is rendered again
build_secret_substitution.py  substitutes the values of a stack's secret variables into an image build request
build_secret_values.py        supplies builds with the passwords of added databases, and a digest for the build cache
build_settings.py             validates a change to a stack's build settings, and tells the user when it will take
                              effect
deploy_steps.py               the steps of an atomic stack deploy that run after its submission: start, finish and roll
                              back
compose_deploy.py             deploys a compose project as a stack
host_path_warnings.py         warnings about host paths that a stack's services mount
one_off_container.py          prepares a one-off container of a compose project's service, as `docker compose run` does
project_collisions.py         keeps apart different compose projects that are accidentally deployed to the same stack
release_changes.py            executes a change to a Helm release: pre-hooks, objects, then post-hooks
rollbacks.py                  rolls back a stack and its stored files, to its checkpoint or to a deploy in its history
settings_change.py            changes a stack's settings, and redeploys it from its stored source
shared_volumes.py             warns about volumes with the same `name:`, which docker compose projects share but stacks
                              do not
undo.py                       undoes the last change to a stack's code or settings by rolling back to the preceding
                              deploy
"""
