"""Commands for volumes and their backups.

backup_schedule.py  ``hivemind volume backup-schedule …``
copies.py           ``hivemind volume update`` and ``volume promote``
files.py            reads and writes volume backups as local files
kept_copies.py      ``hivemind volume kept …``: retained copies of volume data
sources.py          ``hivemind volume bind`` and ``separate``
move.py             ``hivemind volume move``
requests.py         sends the long-running API requests that copy volume data
share.py            ``hivemind volume share``
volume.py           ``hivemind volume …``
"""
