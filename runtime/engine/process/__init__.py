"""The process engine runs tasks as supervised processes, on Linux machines without a container engine.

**Limits.** Tasks are not isolated: they see the machine's file system, network and processes. They run the machine's
programs; an image is only a name, except for the built-in `hivemind/whoami`. The engine checks memory and the number of
processes about every 0.1 s, and kills a task that exceeds a limit. CPU limits use control groups if the daemon may
create them; otherwise a warning is logged, and there is no limit. `cpu_cores` and `memory_bytes` have no effect on the
process. If `network` is `host`, the task listens on its container ports instead of ports that the engine chooses;
`none` is refused. Tasks that share a network get the same address and ports. A stop signals the whole process group,
whereas Docker signals only the main process.

**Files.** All data of a task is in its directory under the data-dir. A small process per task, the shim, records the
task's output and exit code. So tasks survive a restart of the daemon, which then finds their state in the files.

    tasks/<engine id>/spec.json    the container spec (written by the engine)
                      run.json     the process to start: argv, env, ports (written by the engine)
                      shim.json    the running processes: pids with start times (written by the shim)
                      exit.json    the exit code and reason (written by the shim)
                      log/<n>.log  the output (written by the shim)
                      root/        the working directory, with a symbolic link for each mount at its target
    volumes/<name>/volume.json, data/

**Modules.**

engine            `ProcessEngine`, the implementation of the engine interface
shim              the program that supervises one task
task_files        reads and writes a task's directory, and derives the task's state from it
process_identity  identifies processes across restarts and reused pids, and waits for their exit
file_transfer     copies files into and out of a task's directory
task_command      the argv, environment and user of a task
ports             finds free ports at the node's address
volumes           named volumes and mounts
task_cgroups      the cgroups that cap all tasks together, to leave memory and pids for the daemon and the system
cpu_cgroups       CPU limits by control groups
logs              reads the output that the shim recorded
events            the event stream
metrics           CPU, memory and disk use of a task
exec              runs extra commands in a running task's environment, like `docker exec`
whoami            the program of the image `hivemind/whoami`
"""
