# Configuration of one node, with every key. Only name, peer-url and data-dir are required.
# Check a file with `kingbus config check FILE`. Lines with ## explain the key below them;
# docs/reference/configuration.md is generated from them, and adds the defaults.
# Durations: 100ms, 1m30s, 7 days. Sizes: 500MB, 20GB (powers of 1024). Variables are not expanded.
# A value is read by the type of its key, quoted or not: `server-id: 0100` is 100, `user: 007` is 007.
# A key without a value counts as not given, except booleans (true, yes, on, 1) and choices (in any
# case, with _ or -). This file and those with secrets are UTF-8, or UTF-16 with a byte order mark.

## This node's name, unique in the cluster.
name: kingbus-1

## Where the other members reach this node. A wildcard address works only with `kingbus join`.
peer-url: http://127.0.0.1:9590

## Directory for the log, its index and this member's identity. Created if missing; never shared.
data-dir: /var/lib/kingbus

## The admin API: `https://`, or `http://` on loopback. Without `auth` it listens on loopback only,
## and serves the node's own user and root.
admin-url: http://127.0.0.1:9595

## Serves `/metrics`, `/health`, `/ready` and `/primary`. Uses HTTPS if `admin-url` does, and HTTP
## on loopback. `/health` and `/ready` always answer HTTP too.
metrics-addr: 127.0.0.1:2728

## The members of a new cluster: `name=url,name=url`, a list of `name=url`, or a section of
## `name: url`. Entries with the same name are URLs of one member. Ignored once the node has a log.
## Without it, this node is the only member.
# initial-cluster: kingbus-1=http://10.0.0.1:9590,kingbus-2=http://10.0.0.2:9590,kingbus-3=http://10.0.0.3:9590

## `new` starts a cluster; `existing` joins one to which this node was added.
initial-cluster-state: new

## How many founders must answer that they are empty before they found the cluster: `all` or
## `majority`. With `majority`, two of three nodes that boot without their data volumes can found the
## cluster a second time, and an archive that cannot be read does not stop them.
initial-cluster-quorum: all

## How often the leader sends a heartbeat.
heartbeat-interval: 100ms

## How long the leader may be silent before an election; at least 5 x `heartbeat-interval`.
## The others do not wait for it when the leader's process has ended.
election-timeout: 1s

## About how often steady load is stored while no commit waits for the relay; at most 100ms.
## `0` gives replicas the least delay, for more CPU time and syncs. The leader's value applies.
batch-interval: 10ms

## Disk space for the log and its index, from two segments to 1024 TB. A bare number is in GB.
## Small transactions take about 1.3 times their size in the binlog, large ones 1.1 times.
## Until their segment is full and packed, small ones take up to twice their size; packing needs 2.25
## segments of free disk. The index gets at least 64 MB plus 2 %, or a quarter of a small reserve.
## When the smallest reserve among the members is used up, the oldest binlog files are purged.
reserve-data-size: 20

## Size of a log segment, 1MB to 4GB. The default shrinks if four would not fit the reserve.
# segment-size: 256MB

## When the open binlog file alone fills the reserve, `stop` the receiver or let it `exceed` it.
reserve-overflow: stop

## Directory for `kingbus.log`. Without it the node logs to stderr.
log-dir: ""

## `debug`, `info`, `warn` (or `warning`), `error` or `fatal`.
log-level: info

## The key that seals passwords in the log: `openssl rand -hex 32`, mode 0600, the same on every
## member. Needed if `peer-url` is not on loopback, unless the node founds a cluster alone or uses
## `kingbus join`. Without it the first leader creates a key and the members pass it on.
# cluster-key-file: /etc/kingbus/cluster.key

## What is kept while the reserve has space. The leader's values apply.
# retain:
#   ## Purge files that have received nothing for this long. Without it, they stay. A jump of the
#   ## clock, or a time in which the node was off, counts once other clocks have confirmed it for an hour.
#   for: 7d
#   ## Keep at least this many files, whatever their age.
#   files-min: 1
#   ## Do not purge by age what a replica needs that was seen within this time.
#   replicas-for: 24h

## How this node stores the log on its disk. Applies to new segments after a restart.
# at-rest:
#   ## Compress each batch, unless it would shrink by less than a sixteenth. Small ones are
#   ## compressed together, once their segment is full.
#   compress: none
#   ## The zstd level, 1 (the default) to 19. Above 3 a node may not keep up.
#   level: 1
#   ## Encrypt each batch with AES-GCM. Needs a `cluster-key-file` outside `data-dir`.
#   encrypt: none

## What to pull from. Stored in the log at the cluster's first start; after that the log applies,
## unless `apply-changes` is set.
# source:
#   ## The source's address. Give this or `addrs`.
#   addr: 10.0.0.9:3306
#   ## The source, then the candidates that are taken once they are promoted.
#   addrs: [10.0.0.9:3306]
#   ## A user with `REPLICATION SLAVE`; required.
#   user: repl
#   ## File with the password; or set `KINGBUS_SOURCE_PASSWORD`.
#   password-file: /etc/kingbus/source.password
#   ## Acknowledge transactions to the source once a majority has them on disk. A new cluster of one
#   ## node also needs `kingbus source set --semi-sync` once.
#   semi-sync: false
#   ## The server id shown to source and replicas; 0 is the cluster's own.
#   server-id: 0
#   ## The server uuid shown to source and replicas; empty is the cluster's own.
#   server-uuid: ""
#   ## Where an empty relay begins: `earliest`, `now` or a GTID set. In mode `position` it takes a
#   ## file name instead of a set, and `now` is the start of the open file.
#   start-from: earliest
#   ## `position` is for a source without GTIDs. A relay with files can only change to `gtid`. `auto` lets
#   ## an empty relay choose by the source; without `start-from` it then begins about an hour back.
#   mode: gtid
#   ## Detected from the first source. `mysql` or `mariadb` refuses a server of the other kind.
#   flavor: auto
#   ## Compress the connection, for slow links. It costs the leader CPU time.
#   compression: none
#   ## How long the source may take for each login step and each reply.
#   connect-timeout: 60s
#   ## Which member of a replication group to pull from; `auto` keeps the role of the one you name.
#   follow: auto
#   ## How to log in. `aws-iam` signs a token for Amazon RDS at each login, and needs no password.
#   login: password
#   ## The region of login tokens; empty is that of the RDS host name, else the node's AWS configuration.
#   aws-region: ""
#   ## TLS to the source.
#   tls:
#     ## Whether to use TLS, and what to verify. With `ca`, the default is `verify-ca`.
#     mode: preferred
#     ## The authorities; required for `verify-ca` and `verify-identity`.
#     ca: /etc/kingbus/source-ca.pem
#     ## A client certificate, if the source asks for one.
#     cert: /etc/kingbus/client.pem
#     ## Its key.
#     key: /etc/kingbus/client.key

## Where replicas connect. Address and user are stored in the log at this node's first start.
# server:
#   ## The address to listen on. Without it there is no listener.
#   addr: 10.0.0.1:3390
#   ## A user for replicas at this node only. The cluster's users can log in without it.
#   user: replica
#   ## File with the password; or set `KINGBUS_SERVER_PASSWORD`.
#   password-file: /etc/kingbus/server.password
#   ## The `HOST` or `HOST:PORT` at which replicas reach the listener, if that is not `addr`.
#   advertise: relay1.example.com
#   ## How long a replica that is ahead of this node waits while the source cannot be asked.
#   wait-for-catch-up: 30s
#   ## The server version in the greeting; empty is the source's.
#   version: ""
#   ## Let replicas acknowledge. `false` behaves like a source without the plugin.
#   semi-sync: true

## A list of up to 32 more sources, stored like `source` and `server`. Passwords come only from files.
# channels:
#     ## 1 to 32 characters: a to z, 0 to 9, `-` and `_`.
#   - name: orders
#     ## The same keys as `source`.
#     source: {addr: 10.0.0.30:3306, user: repl, password-file: /etc/kingbus/orders.source}
#     ## The channel's listener on this node.
#     server:
#       ## The address to listen on.
#       addr: 0.0.0.0:5307
#       ## As `server.user`.
#       user: replica
#       ## File with the password.
#       password-file: /etc/kingbus/orders.server
#       ## As `server.advertise`, whose host is the default.
#       advertise: relay1.example.com

## A list of up to 100 accounts, the same on every member. A user that leaves the list is removed.
## Users that a command has made are left alone.
# users:
#     ## Up to 32 letters, digits and `_.@-`.
#   - name: cdc
#     ## What the user may do, as with `user create --role`.
#     role: replication
#     ## File with the password.
#     password-file: /etc/kingbus/cdc.password
#     ## Send the user only these tables. `*` matches any characters, and `"!DB.TABLE"` excludes.
#     tables: [shop.*]
#     ## Take patterns that match no table yet.
#     accept-missing-tables: false
#     ## Let replicas read although a foreign key may cascade from outside `tables`.
#     accept-cascades: false
#     ## Forward the user's SQL queries to the source, logged in there as this account.
#     queries-as: snapshots
#     ## File with that account's password.
#     queries-password-file: /etc/kingbus/cdc.queries
#     ## How that account logs in. `aws-iam` signs a token for Amazon RDS, and needs no password.
#     queries-login: password

## Apply later changes of this file's `users` and sources, also of channels, while the node runs, once a
## majority of the voters has them. Otherwise `users` are read at a start, and a changed source only warns.
apply-changes: false

## Where binlog files are copied to, and served from once they are purged. The same on every member.
# archive:
#   ## `s3://BUCKET/PREFIX`, `azure://CONTAINER/PREFIX`, `gs://BUCKET/PREFIX`, or an existing
#   ## directory as an absolute path or `file:///PATH`.
#   to: s3://backups/kingbus
#   ## The URL of an S3-compatible store, an Azure storage account or an emulator.
#   endpoint: https://10.0.0.20:9000
#   ## PEM file with the CA of a private store's certificate; or set `AWS_CA_BUNDLE`.
#   ca: /etc/kingbus/archive-ca.pem
#   ## The S3 bucket's region.
#   region: us-east-1
#   ## File with the access key id; or set `KINGBUS_ARCHIVE_ACCESS_KEY`, or use the node's role.
#   access-key-file: /etc/kingbus/archive.access
#   ## File with the secret key; or set `KINGBUS_ARCHIVE_SECRET_KEY`.
#   secret-key-file: /etc/kingbus/archive.secret
#   ## For Azure, a file with a connection string, key or SAS; for Google, a service account's file.
#   credentials-file:
#   ## zstd leaves about a third of the size, and costs the leader CPU time.
#   compression: none
#   ## `false` only copies, and never serves from the archive.
#   serve: true
#   ## How often the open file is archived, 1s or more. With `off`, only when it closes.
#   open-every: 30s
#   ## Delete files that were received longer ago than this.
#   keep: 35d
#   ## Delete the oldest files while the archive is larger than this.
#   keep-size: 2TB
#   ## Encrypt everything before it leaves the node. Set it on every member.
#   encrypt:
#     ## File with a key from `openssl rand -hex 32`, mode 0600; further lines are older keys.
#     key-file: /etc/kingbus/archive.key
#     ## `false` refuses objects that are not encrypted, and so not authenticated. Without it they
#     ## are refused if the archive was encrypted from its start.
#     read-clear: false

## Where the leader sends what `kingbus events` shows. Set it on every member.
# events:
#   ## The URL that gets a POST with JSON.
#   webhook: https://alerts.example.com/kingbus
#   ## File with a bearer token to send.
#   token-file: /etc/kingbus/events.token

## Certificates and keys are PEM files, keys without a passphrase. New files need no restart.
# tls:
#   ## The same keys as `source.tls`.
#   source: {mode: preferred}
#   ## TLS for replicas and tools.
#   server:
#     ## With `required`, a login without TLS gets error 3159.
#     mode: preferred
#     ## Your certificate with its chain. Without it the cluster creates one for all nodes.
#     cert: /etc/kingbus/server.pem
#     ## Its key.
#     key: /etc/kingbus/server.key
#     ## The authorities and revocation lists for client certificates, instead of the cluster's.
#     ca: /etc/kingbus/clients.pem
#   ## TLS for the admin API and the metrics, with an `https` admin URL.
#   admin:
#     ## Your certificate for the host of `admin-url`, with its chain, instead of the cluster's.
#     cert: /etc/kingbus/admin.pem
#     ## Its key.
#     key: /etc/kingbus/admin.key
#     ## Require client certificates from these authorities; may include revocation lists. A client
#     ## still needs a token or password, unless the common name is that of an account.
#     client-ca: /etc/kingbus/ca.pem
#     ## More names for the certificate that the cluster issues, such as a load balancer's.
#     names: [kingbus.example.com]
#   ## TLS between members.
#   peer:
#     ## `required` needs certificates from the first connection, and `cluster-key-file` on every member.
#     ## `preferred` is the same with that file, except on loopback; otherwise it waits until all show one.
#     mode: preferred
#     ## Your authorities, in addition to the cluster's. Give `ca`, `cert` and `key`, or none.
#     ca: /etc/kingbus/peer-ca.pem
#     ## Your certificate for the host of `peer-url`.
#     cert: /etc/kingbus/peer.pem
#     ## Its key.
#     key: /etc/kingbus/peer.key

## Who may use the admin API.
# auth:
#   ## File with a bearer token that allows everything.
#   token-file: /etc/kingbus/admin.token
#   ## File with a second token that may only read, which includes the binary logs.
#   read-token-file: /etc/kingbus/read.token
#   ## Require an account or a token. Create an administrator first, or set `first-admin`.
#   accounts: false
#   ## An administrator to create if the cluster has none. This happens once: the account is never
#   ## reset or brought back. Needs `accounts: true` or `token-file`.
#   first-admin: ana
#   ## File with that account's first password. You may delete the file once the account exists.
#   first-admin-password-file: /etc/kingbus/first-admin.password
#   ## Accept an `http` admin URL on the network, and members without a key. Without a token or
#   ## accounts, anyone who reaches `admin-url` then controls the cluster.
#   insecure: false
