"""Build app and job specs from CLI flags and files.

app_spec.py               builds the body of ``POST /deploy`` from a file and the flags of ``app deploy``
build_flags.py            the flags of ``set`` for a stack's build settings
container_args.py         the arguments of a container's command, which come after ``--``
container_options.py      flags for container settings, named like those of ``docker run``
env_options.py            flags for the environment variables of containers
mount_syntax.py           parses Docker's short syntax for mounts
patch_flags.py            turns the flags of ``set`` into a settings patch
route_syntax.py           parses the short syntax of routes in ``--domain`` and files: ``shop.example.com/api=8080``
short_syntax.py           parses Docker's short syntax in flags and files, such as ``8080:80`` for a port
spec_options.py           the app spec flags of ``app deploy``, ``app plan``, ``app update`` and ``set``
manual_change_warning.py  recognises apps and jobs that belong to a stack
strategy_options.py       the update strategy flags, and their translation to the API's `strategy`
unset.py                  ``--unset``: resets fields of a spec to their defaults
"""
