"""Turns flags and files into the specs of apps and jobs.

app_spec.py           the body of ``POST /deploy``, from a file and the flags of ``app deploy``
build_flags.py        the flags of ``set`` for a stack's build settings
container_args.py     arguments of a container's command, which come after ``--``
container_options.py  flags for the settings of containers, named as those of ``docker run``
env_options.py        flags for the variables of containers
mount_forms.py        Docker's short forms for mounts
patch_flags.py        turns the flags of ``set`` into a change of settings
route_forms.py        the short form of routes in ``--domain`` and files: ``shop.example.com/api=8080``
short_forms.py        Docker's short forms for parts of a spec, such as ``8080:80`` for a port, in flags and files
spec_options.py       the flags for the spec of an app, for ``app deploy``, ``app plan``, ``app update`` and ``set``
stack_members.py      recognises the apps and jobs of stacks
strategy_options.py   the flags for an update strategy, and their translation to the API's `strategy`
unset.py              ``--unset``: resets fields of a spec to their defaults
"""
