replicas: 2
image: {repository: nginx, tag: ""}
removed: {a: 1, b: 2}
memory: {enabled: true, size: 64}
second: {enabled: false}
global: {region: eu}
settings: |
  region = "{{ .Values.global.region }}"
