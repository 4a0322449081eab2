"""The app catalog: Coolify and Dokploy templates, read as compose projects and deployed as ordinary stacks.

Only `model` is imported before the first catalog request.

model.py        request and response types
folders.py      finds the templates in a folder
sources.py      fetches the template collections, and caches their templates in memory
logo_files.py   finds the logos of the templates in a folder
logos.py        a node's cache of logos
templates.py    the `Template` class, which selects the Coolify or Dokploy reader
coolify.py      reads a Coolify template
dokploy.py      reads a Dokploy template
addresses.py    adapts the addresses in a Dokploy template to the user's domain and to HTTPS
values.py       the passwords, domains and settings of an installation
layout.py       the compose project that is built from a template, and its files
checks.py       warnings about domains, URLs and placeholders that will not work
images.py       the metadata that the project's images declare
servers.py      recognises database servers, and finds their data directories
mounts.py       compares the mounts with the data directories, and corrects them
ports.py        remaps published ports, and sets route ports from the images
protection.py   configures the storage pool, volume replication and managed databases for the project
backups.py      plans the backup schedules of the project's volumes
adaptation.py   applies the mount, port and protection changes, following the user's stored choices
requirements.py  the host access that a template's apps need, and their initial login details
merging.py      three-way merge of a template update into a user's files
records.py      the stored record of a stack's template and choices
installing.py   plans and deploys a template
upgrading.py    finds newer images, and upgrades a stack to them
"""
