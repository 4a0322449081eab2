"""Controls containers' access to their node, with an allow-list of spec fields and their values.

`Call.submit` passes every command to `admit`, so no route, batch, stack or chart can bypass the check. The check runs
in the API and not in the state machine. When the rules change, old Raft log entries therefore keep their effect, and
existing apps keep running.

admission.py  `admit`: the checks for each kind of command, and their error messages
fields.py     the decision for each field, and the search for restricted values in a spec
values.py     the allowed values of restricted fields
privileged_containers.py  who may change or exec into containers with node access
indirect.py   checks for indirect changes to containers, through mounted files and health checks
delegates.py  who may change the inputs of pipelines with node access
data.py       who may write a secret or config file that a more privileged object reads
dumps.py      who may use backup schedules that run commands in an app
quota.py      the storage quota for the volumes that replicas will get
"""
