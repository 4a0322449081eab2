"""The catalogue: the templates of Coolify and Dokploy, read as compose projects and deployed as ordinary stacks.

Only `model` is imported before the first request for the catalogue.

model.py        the requests and answers
folders.py      finds the templates in a folder
sources.py      fetches the collections, and keeps their templates in memory
logo_files.py   finds the logos of the templates in a folder
logos.py        a node's cache of logos
templates.py    a template, and the choice of its reader
coolify.py      reads a template of Coolify
dokploy.py      reads a template of Dokploy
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
wishes.py       what the apps want of their machines, and how to log in to them
merging.py      carries the changes between two versions of a template over to a user's files
records.py      what a stack remembers of its template
installing.py   plans and deploys a template
upgrading.py    finds newer images, and upgrades a stack to them
"""
