# The stack of `./scripts/dev --demo`.
name: demo
services:
  web:
    image: hivemind/whoami   # built into the process engine, so nothing is downloaded
    environment:
      GREETING: ${GREETING:-Hello}
    ports: ["8080:80"]       # every node serves this port, and balances over the replicas
    deploy:
      replicas: 3
      update_config: {order: start-first, monitor: 2s, failure_action: rollback}
