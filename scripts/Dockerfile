# The image of a node, which uses the machine's own engine and network. After ./scripts/package:
#
#   docker build -t hivemind -f scripts/Dockerfile dist
#
# hivemind/docs/reference/installation.md has the command that runs it.
ARG BASE=debian:12-slim
FROM $BASE
COPY hivemind_*64.deb /tmp/
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
      /tmp/hivemind_*.deb btrfs-progs ca-certificates haproxy iptables keepalived nftables wireguard-tools \
 && rm -rf /tmp/hivemind_*.deb /var/lib/apt/lists/*
ENTRYPOINT ["hivemind"]
CMD ["daemon"]
