"""Controls containers' access to their node, with an allow-list of spec fields and their values.

`Call.propose_returning_refusal` passes every command to `admit`, so no route, batch, stack or chart can bypass the
check. The check runs in the API and not in the state machine. When the rules change, old Raft log entries therefore
keep their effect, and existing apps keep running.

admission.py                 `admit`: the checks for each kind of command, and their error messages
field_rules.py               the decision for each field, and the search for restricted values in a spec
value_checks.py              the allowed values of restricted fields
privileged_containers.py     who may change or exec into containers with node access
indirect_changes.py          checks for indirect changes to containers, through mounted files and health checks
privileged_inputs.py         who may change the inputs of pipelines with node access
secret_and_config_writes.py  who may write a secret or config file that a more privileged object reads
backup_dump_commands.py      who may use backup schedules that run commands in an app
replica_volume_quota.py      the storage quota for the volumes that replicas will get
"""
