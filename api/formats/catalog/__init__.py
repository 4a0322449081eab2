"""The app catalog: Coolify and Dokploy templates, read as compose projects and deployed as ordinary stacks.

Only `model` is imported before the first catalog request.

model.py        requests and responses
folders.py      finds the templates in a folder
sources.py      fetches the collections, and keeps their templates in memory
logo_files.py   finds the logos of the templates in a folder
logos.py        a node's cache of logos
templates.py    a template, and the choice of its reader
coolify.py      reads a Coolify template
dokploy.py      reads a Dokploy template
addresses.py    adapts the addresses in a Dokploy template to the user's domain and to HTTPS
values.py       the passwords, domains and settings of an installation
layout.py       the compose project that a reader makes, and its files
checks.py       warnings about domains, URLs and placeholders that will not work
images.py       what the project's images declare
servers.py      recognises database servers, and finds their data directories
mounts.py       compares the mounts with the data directories, and corrects them
ports.py        remaps published ports, and gives routes the ports of their images
protection.py   the storage pool, copies and managed databases for the project
backups.py      the backup schedules of its volumes
adapting.py     applies these to the project, as the stack's record says
wishes.py       the node access that the apps request, and how to log in to them
merging.py      three-way merge of a template update into a user's files
records.py      the record of a stack's template
installing.py   plans and deploys a template
upgrading.py    finds newer images, and upgrades a stack to them
"""
