services:
  shell:
    image: x
    command: sh -c "echo \"$$HOME\" '\d' \$$HOME\n" a\tb\ c '\t' "\x" ""
    entrypoint: "/bin/tini  --\n  /run"
  old: {image: x, volumes: ["data:/data"], networks: [proxy], extra_hosts: ["six:[::1]"]}
volumes:
  data: {external: {name: old_data}}
networks:
  proxy: {external: {name: front}}
