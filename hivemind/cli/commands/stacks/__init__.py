"""Commands for compose projects and Kubernetes manifests.

apply.py         ``hivemind apply`` and ``hivemind delete``: Kubernetes manifests
catalog.py       ``hivemind catalog …``: stacks from templates
deploys.py       ``hivemind stack wait``, ``cancel``, ``history`` and ``rollback``
env.py           ``hivemind env …``: the variables in a stack's settings
fields.py        ``hivemind set`` and ``unset``: the settings of a stack's service
git.py           the flags and commands for stacks that are deployed from a git repository
git_builds.py    finds and waits for the build that precedes a git stack's deploy
keep_secrets.py  the ``--keep-secrets`` flag of the commands that roll back a stack
recover.py       ``hivemind stack recover``: brings back lost volumes and host paths
previews.py      ``hivemind stack previews …``: preview environments for pull requests
rollback.py      ``hivemind rollback``: undoes the last change of a stack
run.py           ``hivemind stack run`` and ``compose run``: a command in a new container of a service
run_flags.py     the flags of the commands in run.py, which turn a service into a one-off app
settings.py      sends a change of a stack's settings, and waits for its deploy
stack.py         ``hivemind stack …``
dockerfile.py    prints or saves a generated Dockerfile
"""
