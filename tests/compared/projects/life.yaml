title: Updates, restarts and power cuts
compose: |
  x-base: &base {image: "busybox:local", command: [sleep, "3600"], stop_grace_period: 100ms, volumes: ["log:/log"]}
  x-ending: &ending [sh, -c, "echo start >> /log/$$NAME; until [ -e /log/end-$$NAME ]; do sleep 1; done; c=$$(cat /log/end-$$NAME); rm /log/end-$$NAME; exit $$c"]
  services:
    store: {<<: *base, restart: always}
    once: {<<: *base, command: [sh, -c, "echo made ${RELEASE} >> /log/once"]}
    migrate: {<<: *base, command: [sh, -c, "echo migrated ${RELEASE} >> /log/order; exit ${RESULT}"]}
    app:
      <<: *base
      restart: unless-stopped
      stop_grace_period: 5s
      command: [sh, -c, "echo app ${RELEASE} >> /log/order; trap 'echo term >> /log/stops; exit' TERM; sleep 3600 & wait"]
      pre_stop: [{command: [sh, -c, "echo hook >> /log/stops"]}]
      depends_on: {migrate: {condition: service_completed_successfully}}
    follower: {<<: *base, healthcheck: {disable: true}, command: [sh, -c, "echo start >> /log/follower; exec sleep 3600"], depends_on: {app: {condition: service_started, restart: true}}}
    default: {<<: *base, command: *ending, environment: {NAME: default}}
    always: {<<: *base, command: *ending, environment: {NAME: always}, restart: always}
    failing: {<<: *base, command: *ending, environment: {NAME: failing}, restart: "on-failure:3"}
    done: {<<: *base, command: *ending, environment: {NAME: done}, deploy: {restart_policy: {condition: on-failure, max_attempts: 3}}}
  volumes: {log: {}}
steps:
  - files: {.env: "RELEASE=1\nRESULT=0\n"}
    see:
      - {what: "A project with services that end deploys.", expect: succeeds}
      - {what: "A service starts after the migration that it depends on.", service: store, run: "cat /log/order; touch /tmp/mark", expect: migrated 1 app 1}
  - files: {.env: "RELEASE=2\nRESULT=0\n"}
    see:
      - {what: "An update with a quick one-shot succeeds.", expect: succeeds}
      - {what: "The one-shot runs once for each version.", service: store, run: cat /log/once, expect: made 1 made 2}
      - {what: "In an update, the migration runs before the new version.", service: store, run: tail -n 2 /log/order, expect: migrated 2 app 2}
      - {what: "`restart: true` in `depends_on` restarts a service after the update of another.", service: store, run: cat /log/follower, expect: start start}
      - {what: "An unchanged service keeps its container.", service: store, run: ls /tmp/mark, expect: /tmp/mark}
  - do: wait
    before: {store: "echo 0 > /log/end-always; echo 1 > /log/end-failing; echo 0 > /log/end-done; echo 1 > /log/end-default"}
    see:
      - {what: "`restart: always` restarts after exit code 0.", service: always, run: cat /log/always, expect: start start}
      - {what: "`restart: on-failure` restarts after exit code 1.", service: failing, run: cat /log/failing, expect: start start}
      - {what: "The policy `on-failure` does not restart after exit code 0.", service: done, run: "true", expect: not running}
      - {what: "Without `restart`, a service that fails stays down.", service: default, run: "true", expect: not running}
  - see:
      - {what: "A second deploy starts a service that has failed.", service: default, run: cat /log/default, expect: start start}
      - {what: "A second deploy starts a service that has ended.", service: done, run: cat /log/done, expect: start start}
  - do: restart
    see:
      - {what: "A restart starts each service once more.", service: always, run: cat /log/always, expect: start start start}
      - what: "A restart keeps the container's own files."
        service: store
        run: ls /tmp | grep -c mark
        expect: "1"
        instead: "0"
        announced: "a restart makes new containers"
        difference: A restart, or a stop and a start, makes new containers. Files in volumes stay.
  - do: stop and start
    before: {store: touch /tmp/mark}
    see:
      - {what: "`pre_stop` runs before the signal of a stop.", service: store, run: tail -n 2 /log/stops, expect: hook term}
      - {what: "Stop and start run the services again.", service: always, run: cat /log/always, expect: start start start start}
  - do: power cut
    before: {store: "touch /tmp/mark; : > /log/once; sync"}
    see:
      - {what: "`restart: always` returns after a power cut, with the container's own files.", service: store, run: ls /tmp/mark, expect: /tmp/mark}
      - {what: "`restart: unless-stopped` returns after a power cut.", service: app, run: echo up, expect: up}
      - what: "A service without `restart` stays down after a power cut."
        service: default
        run: echo up
        expect: not running
        instead: up
        announced: "services return after a power cut even without `restart`"
        difference: It returns, if it was running.
      - {what: "A finished one-shot does not run again after a power cut.", service: store, run: wc -l < /log/once, expect: "0"}
  - files: {.env: "RELEASE=3\nRESULT=1\n"}
    see:
      - {what: "A failed migration fails the deploy.", expect: fails}
      - {what: "The new version does not start after a failed migration.", service: store, run: grep -c 'app 3' /log/order, expect: "0"}
  - see:
      - {what: "The same deploy fails again.", expect: fails}
