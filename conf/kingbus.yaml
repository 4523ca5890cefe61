# Configuration of one node: every key with its unit, its default and one sentence.
# Only name, peer-url and data-dir are required. Check a file with `kingbus config check FILE`.
# Durations: 100ms, 1s, 1m30s. Sizes: 500MB, 20GB (powers of 1024).

# This node's name, unique in the cluster.
name: kingbus-1

# Where the other members reach this node: http://HOST:PORT, not a wildcard address.
peer-url: http://127.0.0.1:9590

# The admin API, http:// or https://; without auth.token-file it listens on loopback only.
# Default: http://127.0.0.1:9595
admin-url: http://127.0.0.1:9595

# HOST:PORT of the Prometheus endpoint /metrics, also /health and /ready. Default: 127.0.0.1:2728
metrics-addr: 127.0.0.1:2728

# The members of a new cluster, name=url,name=url. Default: this node alone.
# Ignored once there is a log on disk.
# initial-cluster: kingbus-1=http://10.0.0.1:9590,kingbus-2=http://10.0.0.2:9590,kingbus-3=http://10.0.0.3:9590

# new: start a cluster. existing: join one to which this node was added. Default: new
initial-cluster-state: new

# How often the leader sends a heartbeat (duration, default 100ms), and how long it may be silent
# before the others start an election (duration, default 1s; at least 5 x heartbeat-interval).
heartbeat-interval: 100ms
election-timeout: 1s

# Directory for the log, its index and this member's identity. Created if missing; never shared.
data-dir: /var/lib/kingbus

# Disk space for log and index (size; a number without unit is in GB, default 20; at least 2
# segments). When the smallest reserve of all members is used up, the oldest binlog files are purged.
reserve-data-size: 20

# Size of one log segment (size from 1MB to 4GB, default 256MB; smaller if four would not fit the
# reserve).
segment-size: 256MB

# What the receiver does when the open binlog file alone exceeds the reserve. stop: it stops and says
# so. exceed: it continues. Default: stop
reserve-overflow: stop

# What is kept while the reserve has space; the leader's values apply.
# retain:
#   for: 7d                # purge files that received nothing for this long (duration); default: keep
#   files-min: 1           # keep at least this many files, default 1
#   replicas-for: 24h      # keep what a replica needs that was seen within this time (duration)

# Directory for kingbus.log; empty: stderr. Default: empty
log-dir: ""

# debug, info, warn, error or fatal. Default: info
log-level: info

# File with the key that seals passwords in the log (`openssl rand -hex 32`, mode 0600), the same on
# every member. Default: the first leader creates a key and the members pass it on.
# cluster-key-file: /etc/kingbus/cluster.key

# Whether this node's disk holds the log compressed or encrypted; applies to new data after a restart.
# at-rest:
#   compress: none                    # none or zstd, batch by batch
#   level: 1                          # zstd level, 1 to 19
#   encrypt: none                     # none or cluster-key (AES-GCM); needs cluster-key-file

# What to pull from. Stored in the log at the cluster's first start; after that the log applies.
# source:
#   addr: 10.0.0.9:3306               # host:port of the source
#   addrs: [10.0.0.9:3306]            # or several: when one is lost, the next is taken
#   user: repl                        # needs REPLICATION SLAVE
#   password-file: /etc/kingbus/source.password   # first line; or KINGBUS_SOURCE_PASSWORD
#   semi-sync: false                  # true: acknowledge transactions once a majority has them on disk
#   server-id: 0                      # shown to source and replicas; 0: the cluster's own
#   server-uuid: ""                   # shown to source and replicas; empty: the cluster's own
#   start-from: earliest              # earliest, now, or a GTID set (mode position: or a file)
#   mode: gtid                        # or position, for a source without GTIDs; fixed by the first file
#   flavor: mysql                     # mysql or mariadb; fixed by the cluster's first source
#   compression: none                 # of the connection to the source: none, zlib or zstd
#   connect-timeout: 60s              # for each step of a login and each answer
#   follow: auto                      # in a replication group: primary, secondary, any; auto: as addr is
#   tls:                              # towards the source; can also be written under tls.source
#     mode: preferred                 # disabled preferred required verify-ca verify-identity
#     ca: /etc/kingbus/source-ca.pem  # required for verify-ca and verify-identity
#     cert: /etc/kingbus/client.pem   # with key, if the source asks for a certificate
#     key: /etc/kingbus/client.key

# Where replicas connect. Address and user are stored in the log at this node's first start.
# server:
#   addr: 10.0.0.1:3390
#   user: replica
#   password-file: /etc/kingbus/server.password   # first line; or KINGBUS_SERVER_PASSWORD
#   advertise: relay1.example.com     # HOST or HOST:PORT that replicas reach; default: addr
#   wait-for-catch-up: 30s            # how long a replica that is ahead of this node waits for it
#   version: ""                       # server version in the greeting; empty: the source's
#   semi-sync: true                   # false: behave like a source without the plugin
#   workers: 0                        # accepted, and has no effect

# More sources, each with its own files and listeners (docs/operating/channels.md).
# channels:
#   - name: orders
#     source:                         # the same keys as source
#       addr: 10.0.0.30:3306
#       user: repl
#       password-file: /etc/kingbus/orders.source
#     server:
#       addr: 0.0.0.0:5307
#       user: replica
#       password-file: /etc/kingbus/orders.server

# Where binlog files are copied to, and served from once the disk no longer holds them.
# archive:
#   to: s3://backups/kingbus          # or the absolute path of an existing directory
#   endpoint: http://10.0.0.20:9000   # of an S3-compatible store; empty: Amazon's
#   region: us-east-1
#   access-key-file: /etc/kingbus/archive.access   # first line; or KINGBUS_ARCHIVE_ACCESS_KEY; neither: a role
#   secret-key-file: /etc/kingbus/archive.secret   # first line; or KINGBUS_ARCHIVE_SECRET_KEY
#   compression: none                 # none or zstd
#   serve: true                       # false: only copy
#   open-every: 30s                   # how often the open file is archived; off: only once it closes
#   keep: 35d                         # delete files received longer ago; default: keep all
#   keep-size: 2TB                    # delete the oldest while all take more; default: keep all

# Where the leader sends what `kingbus events` shows, as JSON.
# events:
#   webhook: https://alerts.example.com/kingbus    # gets a POST
#   token-file: /etc/kingbus/events.token          # first line; sent as a bearer token

# Certificates are PEM files; new ones are taken over without a restart.
# tls:
#   source: {mode: preferred}         # the same keys as source.tls
#   server:                           # for replicas
#     mode: preferred                 # disabled, preferred or required
#     cert: /etc/kingbus/server.pem   # with its chain; default: a certificate created by the cluster
#     key: /etc/kingbus/server.key    # without a passphrase
#     ca: /etc/kingbus/clients.pem    # who signs clients' certificates; default: the cluster
#     require: false                  # true: the same as mode: required
#   admin:                            # with admin-url: https://...
#     cert: /etc/kingbus/admin.pem    # for the host of admin-url; default: the cluster issues one
#     key: /etc/kingbus/admin.key
#     client-ca: /etc/kingbus/ca.pem  # clients need a certificate of this authority; default: none
#     names: [kingbus.example.com]    # more hosts for the certificate that the cluster issues
#   peer:                             # between members
#     mode: preferred                 # disabled, preferred or required
#     ca: /etc/kingbus/peer-ca.pem    # your own certificates beside the cluster's; default: none
#     cert: /etc/kingbus/peer.pem     # for the host of peer-url
#     key: /etc/kingbus/peer.key

# Who may use the admin API.
# auth:
#   token-file: /etc/kingbus/admin.token       # first line; allows everything
#   read-token-file: /etc/kingbus/read.token   # allows only reading
#   accounts: false                   # true: requests need an account (kingbus user create) or a token
#   insecure: false                   # true: listen on admin-url without a token
