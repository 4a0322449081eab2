services:
  web:
    extends: {file: common/base.yaml, service: app}
    environment: {ROLE: web}
    ports: ["80:80"]
  worker:
    extends: web
    command: work
    environment: {ROLE: worker}
  db: {image: postgres}
