"""Controls containers' access to their node, with an allow-list of spec fields and their values.

`Call.submit` passes every command to `admit`, so no route, batch, stack or chart can bypass the check. The check is not
part of applying a command, so log entries keep their effect and stored objects keep running when the rules change.

admission.py  `admit`: the checks for each kind of command, and their error messages
fields.py     the decision for each field, and the search for restricted values in a spec
values.py     the allowed values of restricted fields
privileged_containers.py  who may change or exec into containers with node access
indirect.py   commands that affect containers through mounted files and service checks
delegates.py  who may change the inputs of pipelines with node access
data.py       who may write a secret or config file that a more privileged object reads
dumps.py      who may use backup schedules that run commands in an app
quota.py      the storage quota for the volumes that replicas will get
"""
