# A cluster of three nodes on one host, to try things out. In this directory:
#
#   export KINGBUS_SOURCE_PASSWORD=... KINGBUS_SERVER_PASSWORD=...
#   export KINGBUS_HOST=10.0.0.1
#   export KINGBUS_ADMIN_TOKEN=$(openssl rand -hex 16) KINGBUS_CLUSTER_KEY=$(openssl rand -hex 32)
#   docker compose up --build --detach --wait
#   docker compose exec node1 kingbus source set --addr HOST:3306 --user repl
#   docker compose exec node1 kingbus source start
#   docker compose exec node1 kingbus status
#
# KINGBUS_HOST is the name or address at which replicas and the containers reach this host, so it
# cannot be localhost. The nodes send replicas to its ports 3390, 3391 and 3392, where they log in
# as `replica`. The cluster's page is at https://localhost:9595, and asks for the token. Keep the key:
# the nodes do not start with another.
name: kingbus

x-node: &node
  image: kingbus:0.9.0
  build: ..
  # Neither Compose nor kingbus expands variables in a node's file, so the node reads a copy that
  # has this host's address in it, and gets the token and the key as files.
  entrypoint:
    - sh
    - -ec
    - |
      umask 077
      printf '%s\n' "$$KINGBUS_ADMIN_TOKEN" > /tmp/admin.token
      printf '%s\n' "$$KINGBUS_CLUSTER_KEY" > /tmp/cluster.key
      sed "s/this-host.invalid/$$KINGBUS_HOST/" /etc/kingbus/kingbus.yaml > /tmp/kingbus.yaml
      exec kingbus "$$@"
    - sh
  command: [run, --config, /tmp/kingbus.yaml]
  restart: unless-stopped
  stop_grace_period: 30s
  # A busy database on this host must not crowd the node out; see docs/operating/busy-machines.md.
  cpu_shares: 10240
  mem_reservation: 512m
  oom_score_adj: -800
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

x-environment: &environment
  KINGBUS_HOST: ${KINGBUS_HOST:?the address at which replicas reach this host}
  KINGBUS_SOURCE_PASSWORD: ${KINGBUS_SOURCE_PASSWORD:?the password of the source's user}
  KINGBUS_SERVER_PASSWORD: ${KINGBUS_SERVER_PASSWORD:?the password that replicas will use}
  KINGBUS_ADMIN_TOKEN: ${KINGBUS_ADMIN_TOKEN:?the token that the admin API will require}
  KINGBUS_CLUSTER_KEY: ${KINGBUS_CLUSTER_KEY:?the cluster key, see docs/operating/compose.md}
  # Commands in the container find their login through this file.
  KINGBUS_NODE_CONFIG: /tmp/kingbus.yaml

services:
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *environment
      KINGBUS_ADMIN: https://node1:9595
    ports: ["3390:3390", "127.0.0.1:9595:9595"]
    volumes:
      - ./compose/node1.yaml:/etc/kingbus/kingbus.yaml:ro
      - node1:/var/lib/kingbus
  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      KINGBUS_ADMIN: https://node2:9595
    ports: ["3391:3390", "127.0.0.1:9596:9595"]
    volumes:
      - ./compose/node2.yaml:/etc/kingbus/kingbus.yaml:ro
      - node2:/var/lib/kingbus
  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      KINGBUS_ADMIN: https://node3:9595
    ports: ["3392:3390", "127.0.0.1:9597:9595"]
    volumes:
      - ./compose/node3.yaml:/etc/kingbus/kingbus.yaml:ro
      - node3:/var/lib/kingbus

volumes:
  node1:
  node2:
  node3:
