"""What users may ask of nodes: an allow-list of the fields of specs, and of their values.

`Call.submit` passes every command to `admit`, so no route, batch, stack or chart can leave the check out. The check is
not part of applying a command: the log's entries keep their effect, and stored objects keep running when rules change.

admission.py  `admit`: the checks for each kind of command; refusals
fields.py     the decision for each field, and the search for restricted values in a spec
values.py     the allowed values of restricted fields
programs.py   who may change or enter containers that have power over their node
indirect.py   commands that reach containers by mounted files and by the checks of services
delegates.py  who may change the inputs of pipelines with power
data.py       who may write a secret or config file that something more privileged reads
dumps.py      who may use backup schedules that run commands in an app
quota.py      the room for the volumes that replicas will get
"""
