"""Commands for volumes, their backups and databases.

backup_schedule.py  ``hivemind volume backup-schedule …``
copies.py           ``hivemind volume update`` and ``volume promote``
database.py         ``hivemind database …``
files.py            volume backups as files
losses.py           shows what a command is about to lose, and prompts for confirmation
kept_copies.py      ``hivemind volume kept …``
move.py             ``hivemind volume move``
requests.py         requests that copy the data of volumes
volume.py           ``hivemind volume …``
"""
