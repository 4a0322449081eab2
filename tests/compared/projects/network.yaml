title: Networks and names
compose: |
  x-base: &base {image: "busybox:local", command: [sleep, "3600"], stop_grace_period: 100ms}
  services:
    api:
      <<: *base
      command: [sh, -c, "echo api ${RELEASE} > /www/index.html; httpd -p 3001 -h /www; exec httpd -f -p 3000 -h /www"]
      container_name: shop_api
      hostname: apihost
      expose: ["3001"]
      networks: {default: {aliases: [backend]}, back: {}}
      ports:
        - 18201:3000
        - {target: 3000, published: "18202", host_ip: 127.0.0.1, protocol: tcp, mode: ingress, name: web, app_protocol: http}
    front:
      <<: *base
      command: [sh, -c, "until ping -c 1 -W 1 api 2>&1 | grep -om 1 '([0-9.]*)' | tr -d '()' | grep . > /tmp/address; do sleep 1; done; exec sleep 3600"]
      depends_on: [api]
      links: ["bound:linked"]
      extra_hosts: ["fixed=192.0.2.7", "twice=192.0.2.8", "twice=192.0.2.9", "machine=host-gateway"]
    bound:
      <<: *base
      command: [sh, -c, "echo bound > /www/index.html; exec httpd -f -p $$(nslookup -type=a bound. | awk '/^Address/ {a=$$2} END {print a}'):80 -h /www"]
    db:
      <<: *base
      command: [sh, -c, "echo db > /www/index.html; exec httpd -f -p 5432 -h /www"]
      networks: [back]
      healthcheck: {test: [CMD, wget, -qO-, "http://db:5432/"], interval: 2s, timeout: 5s, retries: 30, start_period: 1s}
    starting:
      <<: *base
      command: [sh, -c, "echo starting > /www/index.html; exec httpd -f -p 80 -h /www"]
      deploy: {endpoint_mode: dnsrr}
      depends_on: {db: {condition: service_healthy, required: true}}
    resolving: {<<: *base, dns: [192.0.2.53], dns_search: [corp.test], dns_opt: ["timeout:1"]}
    onhost: {<<: *base, network_mode: host, ports: ["18203:80"]}
    alone: {<<: *base, network_mode: none}
  networks:
    back: {driver: bridge, internal: true}
steps:
  - files: {.env: "RELEASE=1\n"}
    see:
      - {what: "A health check reaches its service by name, and `network_mode: host` drops `ports`.", expect: succeeds}
      - {what: "A service is reached by its name, at a port that it does not expose.", service: front, run: "timeout 3 wget -qO- http://api:3000/", expect: api 1}
      - {what: "A port in `expose` is reached.", service: front, run: "timeout 3 wget -qO- http://api:3001/", expect: api 1}
      - {what: "`container_name` is a name.", service: front, run: "timeout 3 wget -qO- http://shop_api:3000/", expect: api 1}
      - {what: "`hostname` is a name.", service: front, run: "timeout 3 wget -qO- http://apihost:3000/", expect: api 1}
      - {what: "An alias in a network is a name.", service: front, run: "timeout 3 wget -qO- http://backend:3000/", expect: api 1}
      - {what: "An alias in `links` is a name.", service: front, run: "timeout 3 wget -qO- http://linked/", expect: bound}
      - {what: "A service's name answers ping.", service: front, run: "ping -c 1 -W 3 api > /dev/null; echo $?", expect: "0"}
      - {what: "A closed port refuses connections.", service: front, run: "timeout 3 wget -qO- http://api:9/ 2>&1 | grep -o refused", expect: refused}
      - {what: "A program can bind to its service's name.", service: front, run: "timeout 3 wget -qO- http://bound/", expect: bound}
      - {what: "A service with `endpoint_mode: dnsrr` is reached.", service: front, run: "timeout 3 wget -qO- http://starting/", expect: starting}
      - {what: "A service in another network is not reached.", service: front, run: "timeout 2 wget -qO- http://db:5432/ 2> /dev/null || echo no", expect: "no"}
      - {what: "A service in two networks reaches both.", service: api, run: "timeout 3 wget -qO- http://db:5432/ http://bound/", expect: db bound}
      - {what: "A container reaches itself by its service's name.", service: api, run: "timeout 3 wget -qO- http://api:3000/", expect: api 1}
      - {what: "`extra_hosts`.", service: front, run: grep fixed /etc/hosts, expect: 192.0.2.7 fixed}
      - what: "`extra_hosts` with two addresses for a name."
        service: front
        run: grep twice /etc/hosts | sort
        expect: 192.0.2.8 twice 192.0.2.9 twice
        instead: 192.0.2.9 twice
        announced: "twice gets one address"
        difference: The name gets the last one.
      - {what: "`host-gateway` in `extra_hosts` leads to the machine.", service: front, run: "ping -c 1 -W 3 machine > /dev/null; echo $?", expect: "0"}
      - {what: "`dns_search` and `dns_opt`.", service: resolving, run: "grep -o -e corp.test -e timeout:1 /etc/resolv.conf", expect: "corp.test timeout:1"}
      - what: "With `dns`, services keep their names."
        service: resolving
        run: timeout 3 wget -qO- http://api:3000/ 2> /dev/null || echo no
        expect: api 1
        instead: "no"
        announced: "services.resolving.dns: these resolvers replace the cluster's"
        difference: The service asks only these resolvers, and finds no other service by name.
      - {what: "A published port answers on the machine.", host: "curl -sm 3 http://127.0.0.1:18201/", expect: api 1}
      - {what: "A port with `host_ip` answers only at that address.", host: "curl -sm 3 http://127.0.0.1:18202/; curl -sm 3 http://127.0.0.2:18202/ || echo no", expect: api 1 no}
      - {what: "`network_mode: host`.", service: onhost, inspect: "{{.HostConfig.NetworkMode}}", expect: host}
      - {what: "`network_mode: none`.", service: alone, run: "ip -o -4 address | awk '{print $2}'", expect: lo}
  - files: {.env: "RELEASE=2\n"}
    see:
      - {what: "An address that a client has cached leads to the new version.", service: front, run: "timeout 3 wget -qO- http://$(cat /tmp/address):3000/", expect: api 2}
      - {what: "A published port leads to the new version.", host: "curl -sm 3 http://127.0.0.1:18201/", expect: api 2}
