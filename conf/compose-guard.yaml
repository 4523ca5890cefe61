# Adds guards to compose.yaml; docs/operating/by-hand.md says how to prepare the servers. Each node
# has one, because a guard that starts while its node is down waits for that node. The guards attach
# the servers to the nodes at KINGBUS_HOST. In this directory, with compose.yaml's variables:
#
#   export KINGBUS_TARGET_PASSWORD=...
#   docker compose --file compose.yaml --file compose-guard.yaml up --build --detach
#
# Whoever has the admin token can make the guard log in at any address. So that only your servers get
# the password, mount their authority's PEM file and name it in KINGBUS_TARGET_TLS_CA; see
# docs/operating/security.md.
services:
  guard: &guard
    image: kingbus:0.9.0
    build: ..
    # The guard logs in with the token, and knows the nodes by the authority that follows from the key.
    entrypoint:
      - sh
      - -ec
      - |
        umask 077
        printf '%s\n' "$$KINGBUS_ADMIN_TOKEN" > /tmp/admin.token
        printf '%s\n' "$$KINGBUS_CLUSTER_KEY" > /tmp/cluster.key
        exec kingbus "$$@"
      - sh
    command:
      - source
      - guard
      - --as=guard
      - --save-to=/var/lib/kingbus
    environment: &environment
      KINGBUS_ADMIN: https://node1:9595
      KINGBUS_ADMIN_TOKEN: ${KINGBUS_ADMIN_TOKEN:?the token that the admin API will require}
      KINGBUS_CLUSTER_KEY: ${KINGBUS_CLUSTER_KEY:?the cluster key, see docs/operating/compose.md}
      KINGBUS_NODE_CONFIG: /etc/kingbus/kingbus.yaml
      KINGBUS_TARGET_PASSWORD: ${KINGBUS_TARGET_PASSWORD:?the password of the guard's login}
      # A rewind keeps its rows in temporary files.
      TMPDIR: /var/lib/kingbus
    depends_on: [node1]
    restart: unless-stopped
    # A promotion that is under way is called off first.
    stop_grace_period: 60s
    # A busy database on this host must not keep the guard from watching.
    cpu_shares: 10240
    mem_reservation: 256m
    oom_score_adj: -800
    # The image's check asks a node. `kingbus status` says whether a guard runs.
    healthcheck: {disable: true}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # The transactions that a rewind removes are saved here. `docker compose down` keeps this
    # volume, but `down --volumes` deletes it, so copy the files out first.
    volumes:
      - ./compose/node1.yaml:/etc/kingbus/kingbus.yaml:ro
      - guard:/var/lib/kingbus
  guard2:
    <<: *guard
    environment:
      <<: *environment
      KINGBUS_ADMIN: https://node2:9595
    depends_on: [node2]
    volumes:
      - ./compose/node2.yaml:/etc/kingbus/kingbus.yaml:ro
      - guard2:/var/lib/kingbus
  guard3:
    <<: *guard
    environment:
      <<: *environment
      KINGBUS_ADMIN: https://node3:9595
    depends_on: [node3]
    volumes:
      - ./compose/node3.yaml:/etc/kingbus/kingbus.yaml:ro
      - guard3:/var/lib/kingbus

volumes:
  guard:
  guard2:
  guard3:
