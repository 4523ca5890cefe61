# Alert rules on other metrics than `kingbus_problem`: for what no node can report, and for members
# of released versions, which lack that metric. scripts/gen docs joins them with the alerts of the same
# name in kingbus/base/problems.py, which has their `for`. `fires` is for the manual. While `not_with`
# has a result, another alert says the same as this one's problems.

KingbusNoLeader:
  fires: nothing new is stored
  # `up * 0` stands for the nodes that do not answer.
  expr: max by (job) (kingbus_raft_has_leader or up{job=~"kingbus.*"} * 0) == 0
  severity: critical
  summary: "{{ $labels.job }} has no leader and stores nothing new"
  description: >-
    Too few voters are up, or they do not reach each other. Replicas still get what is
    stored. `kingbus status` on any node names the members that are down.

KingbusNodeDown:
  fires: a node does not answer, or no member is connected to it
  # A pod that is gone is no target any more, so only its peers miss it.
  expr: |-
    up{job=~"kingbus.*"} == 0
    or on (job) max by (job, peer) (kingbus_peer_connected) == 0
  severity: warning
  summary: "{{ or $labels.instance $labels.peer }} of {{ $labels.job }} is down"
  description: >-
    The others continue while a majority of the voters is up. `kingbus status` says how many
    more failures are tolerated, and the node's log why it ended.

KingbusNodeNotReady:
  fires: a node is up, but not ready for replicas; `/ready` has the reason
  expr: kingbus_ready == 0
  severity: warning
  summary: "{{ $labels.instance }} of {{ $labels.job }} is up, but not ready for replicas"
  description: "`GET /ready` on the node has the reason."

KingbusReceiverFailed:
  fires: the receiver needs an operator
  # Only the leader's receiver works.
  expr: |-
    (kingbus_receiver_status{status="error"} == 1
    or kingbus_channel_receiver_status{status="error"} == 1)
    and on (job, instance) kingbus_raft_is_leader == 1
  severity: critical
  summary: "{{ $labels.job }} has stopped pulling from its source{{ with $labels.channel }} of channel {{ . }}{{ end }}"
  description: >-
    Somebody has to remove the cause. `kingbus source status` has the reason, such as a
    refused password, purged transactions or a full reserve.

KingbusSourceUnreachable:
  fires: the receiver has tried to connect for two minutes
  expr: |-
    (kingbus_receiver_status{status="connecting"} == 1
    or kingbus_channel_receiver_status{status="connecting"} == 1)
    and on (job, instance) kingbus_raft_is_leader == 1
  severity: critical
  summary: "{{ $labels.job }} cannot reach its source{{ with $labels.channel }} of channel {{ . }}{{ end }}"
  description: >-
    The receiver tries again and again; `kingbus source status` has the last error. If the
    source is lost, `kingbus source failover --to HOST:PORT --as USER` replaces it.

KingbusSemiSyncOff:
  fires: the source of a channel used semi-sync within the last day, and has stopped while the relay pulls
  expr: |-
    max by (job, channel) (
    kingbus_receiver_semi_sync_active or kingbus_channel_receiver_semi_sync_active) == 0
    and max by (job, channel) (max_over_time(kingbus_receiver_semi_sync_active[1d])
    or max_over_time(kingbus_channel_receiver_semi_sync_active[1d])) == 1
    and max by (job, channel) (kingbus_receiver_status{status="running"}
    or kingbus_channel_receiver_status{status="running"}) == 1
  severity: warning
  summary: "The source of {{ with $labels.channel }}channel {{ . }} of {{ end }}{{ $labels.job }} no longer uses semi-sync"
  description: >-
    Transactions are committed there without being stored here, and would be lost with the
    source. Look at `Rpl_semi_sync_source_status` and the timeout at the source.

KingbusPromotion:
  fires: a server was promoted within the last 15 minutes
  expr: time() - max by (job, channel, by) (kingbus_source_promotion_timestamp_seconds) < 900
  for: 0s
  severity: warning
  summary: "{{ with $labels.channel }}Channel {{ . }} of {{ end }}{{ $labels.job }} has a new source, promoted by the {{ $labels.by }}"
  description: >-
    `kingbus events` says which server it replaced, and `kingbus instance list` whether
    another one could take over.

KingbusReplicaLags:
  fires: a replica has been more than five minutes behind for five minutes. It or its network may be slow
  expr: kingbus_replica_lag_seconds > 300
  severity: warning
  summary: "Replica {{ $labels.host }} of {{ $labels.job }} is lagging, {{ $value | humanizeDuration }} behind in receiving"
  description: >-
    It reads more slowly than the source writes. Look at the replica's disk and relay log, at
    the network, and at the load of the node.

KingbusReplicaAway:
  fires: a known replica has been away for ten minutes
  # Every member exports the bytes, but only the one that serves a replica exports its lag.
  expr: |-
    count by (job, channel, replica) (
      kingbus_replica_bytes_until_cut_off{replica!="archive"}
      or kingbus_channel_replica_bytes_until_cut_off
    ) unless on (job, channel, replica) kingbus_replica_lag_seconds
  severity: warning
  # The bytes have no `host` label, and the series that have one may have ended.
  summary: >-
    {{ $of := printf "{job=%q,replica=%q,host!=''}" $labels.job $labels.replica -}}
    {{ $named := printf "kingbus_replica_seconds_until_cut_off%s or last_over_time(kingbus_replica_lag_seconds%s[7d])" $of $of -}}
    Replica {{ with query $named }}{{ first . | label "host" }}{{ else }}{{ $labels.replica }}{{ end }}
    of {{ $labels.job }} is away
  description: >-
    It was stopped, got an error, or cannot reach the members. `kingbus doctor` says what to do.
    If it is gone for good, `kingbus replica forget` ends this alert.

KingbusReplicaCutOffSoon:
  fires: at the present rate, files that a replica needs are purged within the hour, and it is away or over a minute behind
  # Every member exports this. A replica that keeps up moves on before its file is purged.
  expr: |-
    0 < min by (job, channel, replica, host) (kingbus_replica_seconds_until_cut_off) < 3600
    unless on (job, channel, replica) kingbus_replica_lag_seconds <= 60
  severity: critical
  summary: "Replica {{ $labels.host }} of {{ $labels.job }} will be cut off in {{ $value | humanizeDuration }}"
  description: >-
    By then the files that it needs are purged. Start it again, or enlarge
    `reserve-data-size` on every member. `kingbus status` shows where the replica is.

KingbusReplicaCutOff:
  fires: "they are purged: the replica gets error 1236, unless it had read them to the end or the archive has them"
  expr: min by (job, channel, replica, host) (kingbus_replica_seconds_until_cut_off) == 0
  not_with: kingbus_replica_refused{reason="purged"}
  severity: critical
  summary: "Replica {{ $labels.host }} of {{ $labels.job }} is cut off"
  description: >-
    Files that it needs are purged. Unless the archive has them it gets error 1236, and has
    to be restored from a backup.

KingbusReplicaRefused:
  fires: a replica has [stopped with error 1236](../operating/monitoring.md#a-replica-stops-with-error-1236)
  # Every member exports this, and learns only after some seconds that the replica is back.
  expr: |-
    max by (job, channel, replica, host, reason) (kingbus_replica_refused)
    unless on (job, channel, replica) kingbus_replica_lag_seconds
  severity: critical
  summary: >-
    Replica {{ $labels.host }} of {{ $labels.job }} is
    {{ if eq $labels.reason "purged" }}cut off{{ else }}refused{{ end }} with error 1236 ({{ $labels.reason }})
  description: >-
    It has stopped, and does not try again. `kingbus doctor` says what to do. If it is gone
    for good, `kingbus replica forget` ends this alert.

KingbusReserveTooSmall:
  fires: the reserve holds less than a day. A replica that is away for longer has to be rebuilt
  expr: |-
    min by (job) (kingbus_binlog_oldest_file_age_seconds) < 86400
    and on (job) max by (job) (kingbus_binlog_purges_total{reason="reserve"}) > 0
  severity: warning
  summary: "{{ $labels.job }} keeps binary logs for only {{ $value | humanizeDuration }}"
  description: >-
    A replica that is away for longer has to be restored. Enlarge `reserve-data-size` on
    every member.

KingbusDiskFull:
  fires: a node's disk is full, and it stores nothing new
  expr: kingbus_storage_disk_full == 1
  severity: critical
  summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} is full"
  description: >-
    The node stores nothing new, and continues by itself once there is space. If the disks of
    a majority are full, the cluster stops.

KingbusDiskSlow:
  fires: one write in a hundred takes over a quarter of a second
  expr: |-
    histogram_quantile(0.99, sum by (job, instance, le) (
    rate(kingbus_storage_fsync_seconds_bucket[5m]))) > 0.25
  severity: warning
  summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} takes {{ $value | humanizeDuration }} for a write"
  description: >-
    That is one in a hundred. Commits wait for the disks of a majority, and with semi-sync
    the source's clients do, too.

KingbusNotApplying:
  fires: a node serves old data, because it stores new entries without applying them
  expr: |-
    changes(kingbus_raft_applied_index[5m]) == 0
    and changes(kingbus_raft_committed_index[5m]) > 0
  for: 1m
  severity: critical
  summary: "{{ $labels.instance }} of {{ $labels.job }} serves old data"
  description: >-
    It stores new entries, but does not apply them. Its log says why. Restart it, or replace
    it if that does not help.

KingbusArchiveBehind:
  fires: the archive lacks more than the last ten minutes, which would be lost with all members
  # 0 where nothing is archived.
  expr: time() - max by (job) (kingbus_archive_recoverable_until_timestamp_seconds > 0) > 600
  severity: warning
  summary: "The archive of {{ $labels.job }} lacks the last {{ $value | humanizeDuration }}"
  description: >-
    That would be lost with all members. `kingbus archive status` has the error.

KingbusCertificateExpires:
  fires: one of your own certificates expires within two weeks
  # Those without a file are renewed by the cluster.
  expr: kingbus_certificate_expiry_timestamp_seconds{file!=""} - time() < 14 * 86400
  severity: warning
  summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
  description: "Replace the certificate; the node takes it over without a restart."

KingbusCertificateUnusable:
  fires: a certificate cannot be used
  expr: kingbus_certificate_problem == 1
  severity: warning
  summary: "A certificate of {{ $labels.instance }} of {{ $labels.job }} cannot be used"
  description: "`kingbus status --verbose` names the file and the problem."

KingbusClocksDiffer:
  fires: the clocks of two members differ by over 5 s
  expr: abs(kingbus_peer_clock_difference_seconds) > 5
  severity: warning
  summary: "The clock of {{ $labels.peer }} differs by {{ $value | humanizeDuration }} from that of {{ $labels.instance }}"
  description: "Certificates and the ages of files go by the clocks. Look at NTP on both."

KingbusFilesRunOut:
  fires: a node has four fifths of its files open
  expr: process_open_fds{job=~"kingbus.*"} / process_max_fds{job=~"kingbus.*"} > 0.8
  severity: warning
  summary: "{{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanizePercentage }} of its files open"
  description: "Raise the limit (`LimitNOFILE` of systemd, `ulimit -n`), and restart the node."

KingbusVersionsDiffer:
  fires: an [upgrade](../operating/upgrading.md#upgrading) has not been finished for a day
  expr: count by (job) (count by (job, version) (kingbus_build_info)) > 1
  severity: info
  summary: "The members of {{ $labels.job }} have run {{ $value }} versions for a day"
  description: "Finish the upgrade: new features wait for the last member."

KingbusClusterGone:
  fires: a job has had nodes within the last day and has none now, or no job has any
  expr: |-
    group by (job) (last_over_time(up{job=~"kingbus.*"}[1d])) unless on (job) up
    or on () absent(up{job=~"kingbus.*"})
  for: 2m
  severity: critical
  summary: "Prometheus finds no node of {{ or $labels.job \"kingbus\" }}"
  description: >-
    All pods are gone, or service discovery fails. Nothing is known about the cluster.

KingbusReceiverStopped:
  fires: the leader's receiver is stopped, and the cluster has had a source
  # Without a source the receiver is stopped too.
  expr: |-
    (kingbus_receiver_status{status="stopped"} == 1
    unless on (job, instance) kingbus_binlog_files == 0
    or kingbus_channel_receiver_status{status="stopped"} == 1
    unless on (job, instance, channel) kingbus_channel_binlog_files == 0)
    and on (job, instance) kingbus_raft_is_leader == 1
  severity: critical
  summary: "The receiver of {{ with $labels.channel }}channel {{ . }} of {{ end }}{{ $labels.job }} is stopped"
  description: >-
    Nothing is relayed, while the source goes on purging. `kingbus source start` starts it.
