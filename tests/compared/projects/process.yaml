title: The process
compose: |
  x-base: &base {image: "busybox:local", command: [sleep, "3600"], stop_grace_period: 100ms}
  services:
    plain: *base
    set:
      <<: *base
      entrypoint: [sh, -c, 'echo "$$0" "$$1" > /tmp/arguments; exec sleep 3600']
      command: "one 'two three'"
      environment: {MODE: "0755", EMPTY: "", DOLLAR: "a$$b", UNSET: null, FROM_DOT_ENV: "${PLACE}", BOTH: environment}
      env_file: vars.env
      user: "1000:2000"
      group_add: ["3000"]
      working_dir: /tmp/new/place
      hostname: box
      domainname: example.test
      init: true
      stdin_open: true
      labels: {colour: red}
      deploy: {labels: {shape: round}}
      pull_policy: never
      stop_signal: SIGUSR1
      logging: {driver: json-file, options: {max-size: 2m, max-file: "4"}}
      post_start: [{command: [touch, /tmp/started]}]
    terminal: {<<: *base, tty: true, entrypoint: [], command: [sh]}
    confined:
      <<: *base
      read_only: true
      cap_drop: [ALL]
      cap_add: [NET_ADMIN]
      security_opt: ["no-new-privileges:true"]
      sysctls: {net.core.somaxconn: 777}
      ulimits: {nofile: {soft: 1111, hard: 2222}, core: 0}
      devices: [{source: /dev/zero, target: /dev/noughts, permissions: r}]
      oom_score_adj: 300
      shm_size: 8m
    mighty: {<<: *base, pid: host, ipc: host}
    limited:
      <<: *base
      mem_limit: 64m
      memswap_limit: 96m
      mem_reservation: 16m
      cpus: 0.5
      cpuset: "0"
      cpu_shares: 77
      pids_limit: 50
    deployed:
      <<: *base
      deploy:
        mode: replicated
        replicas: 2
        resources: {limits: {cpus: "0.25", memory: 48m, pids: 40}, reservations: {memory: 12m}}
    absent: {<<: *base, scale: 0}
    optional: {<<: *base, profiles: [debug]}
steps:
  - files:
      .env: "PLACE=here\n"
      vars.env: "FROM_FILE=\"two words\"\nBOTH=file\n"
    see:
      - {what: "A project whose services all run deploys.", expect: succeeds}
      - {what: "`command` is the first process.", service: plain, run: "tr '\\0' ' ' < /proc/1/cmdline", expect: sleep 3600}
      - {what: "The default user, directory and umask.", service: plain, run: "id -u; id -g; pwd; umask", expect: 0 0 / 00\d2}
      - {what: "The default capabilities and seccomp filter.", service: plain, run: "grep -E '^(CapEff|Seccomp|NoNewPrivs):' /proc/1/status", expect: "CapEff: 00000000a80425fb .*"}
      - {what: "The default limits of open files and shared memory.", service: plain, run: "ulimit -n; grep /dev/shm /proc/mounts | grep -o 'size=[0-9]*'", expect: \d+ size=65536}
      - {what: "`entrypoint` gets a quoted `command` as its arguments.", service: set, run: cat /tmp/arguments, expect: one two three}
      - {what: "`environment` keeps `0755`, empty values and `$$`.", service: set, run: 'echo "$MODE [${EMPTY-unset}] $DOLLAR"', expect: '0755 \[\] a\$b'}
      - {what: "A variable without a value stays unset.", service: set, run: 'echo ${UNSET-unset}', expect: unset}
      - {what: "`.env` fills in `${…}`.", service: set, run: echo $FROM_DOT_ENV, expect: here}
      - {what: "`env_file` sets variables, and `environment` wins.", service: set, run: echo $FROM_FILE $BOTH, expect: two words environment}
      - {what: "`user` and `group_add`.", service: set, run: id -u; id -G, expect: 1000 2000 3000}
      - {what: "A missing `working_dir` is created.", service: set, run: pwd, expect: /tmp/new/place}
      - {what: "`hostname`.", service: set, run: hostname; echo $HOSTNAME, expect: box box}
      - what: "`domainname`."
        service: set
        inspect: "[{{.Config.Domainname}}]"
        expect: \[example.test\]
        instead: \[\]
        announced: "services.set.domainname: ignored"
        difference: It is ignored.
      - {what: "`init`.", service: set, run: cat /proc/1/comm, expect: docker-init}
      - {what: "`stdin_open`.", service: set, inspect: "{{.Config.OpenStdin}}", expect: "true"}
      - {what: "`labels` are on the container.", service: set, inspect: '{{index .Config.Labels "colour"}}', expect: red}
      - {what: "`stop_signal`.", service: set, inspect: "{{.Config.StopSignal}}", expect: SIGUSR1}
      - {what: "`logging` limits the number of files.", service: set, inspect: '{{index .HostConfig.LogConfig.Config "max-file"}}', expect: "4"}
      - {what: "`post_start` runs.", service: set, run: ls /tmp/started, expect: /tmp/started}
      - {what: "A shell with `tty` keeps running.", service: terminal, run: cat /proc/1/comm, expect: sh}
      - what: "`tty` gives a terminal."
        service: terminal
        run: readlink /proc/1/fd/1 | cut -c 1-5
        expect: /dev/
        instead: "pipe:"
        announced: "services.terminal.tty"
        difference: Standard input stays open, without a terminal.
      - {what: "`read_only`.", service: confined, run: touch /x, expect: ".*Read-only file system"}
      - {what: "`cap_drop` and `cap_add`.", service: confined, run: grep CapEff /proc/1/status, expect: "CapEff: 0+1000"}
      - {what: "`security_opt`.", service: confined, run: grep NoNewPrivs /proc/1/status, expect: "NoNewPrivs: 1"}
      - {what: "`sysctls`.", service: confined, run: cat /proc/sys/net/core/somaxconn, expect: "777"}
      - {what: "`ulimits`, in both forms.", service: confined, run: ulimit -Sn; ulimit -Hn; ulimit -Hc, expect: 1111 2222 0}
      - {what: "`devices`.", service: confined, run: "head -c 3 /dev/noughts | wc -c", expect: "3"}
      - {what: "`oom_score_adj`.", service: confined, run: cat /proc/1/oom_score_adj, expect: "300"}
      - {what: "`shm_size`.", service: confined, run: "grep /dev/shm /proc/mounts | grep -o 'size=[0-9]*'", expect: size=8192}
      - {what: "`pid: host` and `ipc: host`.", service: mighty, inspect: "{{.HostConfig.PidMode}} {{.HostConfig.IpcMode}}", expect: host host}
      - {what: "`mem_limit` and `memswap_limit`.", service: limited, inspect: "{{.HostConfig.Memory}} {{.HostConfig.MemorySwap}}", expect: 67108864 100663296}
      - {what: "`mem_reservation`.", service: limited, inspect: "{{.HostConfig.MemoryReservation}}", expect: "16777216"}
      - {what: "`cpus` and `cpuset`.", service: limited, inspect: "{{.HostConfig.NanoCpus}} {{.HostConfig.CpusetCpus}}", expect: 500000000 0}
      - {what: "`pids_limit`.", service: limited, inspect: "{{.HostConfig.PidsLimit}}", expect: "50"}
      - what: "`cpu_shares` and other tuning of the kernel."
        service: limited
        inspect: "{{.HostConfig.CpuShares}}"
        expect: "77"
        instead: \d+
        announced: "services.limited.cpu_shares: ignored"
        difference: They are ignored.
      - {what: "`deploy.resources`.", service: deployed, inspect: "{{.HostConfig.NanoCpus}} {{.HostConfig.Memory}} {{.HostConfig.PidsLimit}} {{.HostConfig.MemoryReservation}}", expect: 250000000 50331648 40 12582912}
      - what: "A memory limit allows as much swap."
        service: deployed
        inspect: "{{.HostConfig.MemorySwap}}"
        expect: "100663296"
        instead: "50331648"
        announced: "no swap beyond its memory limit: deployed"
        difference: The service gets no swap, unless it sets `memswap_limit`.
      - {what: "`deploy.replicas`.", host: "docker -H unix:///run/docker.sock ps --format '{{.Names}}' | grep -c deployed", expect: "2"}
      - {what: "`scale: 0` runs no container.", service: absent, run: "true", expect: not running}
      - {what: "A service of an inactive profile does not run.", service: optional, run: "true", expect: not running}
