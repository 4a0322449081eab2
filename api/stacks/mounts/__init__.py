"""Keeps a stack's deploys from stranding or splitting the data of its mounts, and records where that data lives.

`api/formats/compose/mounts` chooses the homes, and `api/views/mount_steps.py` words the ways forward.

resolving.py        resolves a project's mounts, for a client that is about to upload its files
checking.py         checks the mounts of a deploy, and plans their record
review.py           the facts and steps that the checks share; verdict.py: runs the checks, and raises the first refusal
moved_folders.py    the refusals for folders that were moved on the client's machine
replaced_homes.py   the refusals for container paths that would change from written data to other files
nested_homes.py     the refusals for a source inside another one that has a separate home
other_stacks.py     the refusals for folders whose data lives in another stack
namesakes.py        the refusal for another project that has the stack's name
unknown_origins.py  the refusals for written data whose project folder an earlier version has not recorded
old_neighbours.py   the refusal for a mount of such a folder in another project
old_homes.py        lists the homes of such folders, and compares their files with a project's
folders_in_place.py the refusal for a copy of a folder that services use in place
written_files.py    checks the deploys that replace a writable config file
hidden_site_files.py checks a PHP site's changes of files that a volume or secret hides
moved_backups.py    makes the backup settings follow a moved folder that is used in place
container_paths.py  what each path of a stack's containers has now, and what a deploy would give it
upload_nodes.py     chooses the node of a folder's new volume
neighbours.py       the other stacks that use a project's folders
derivation.py       derives the records of a stack that an earlier version has deployed
"""
