#!/bin/sh
# NOT RUN with ProxySQL. Its scheduler calls this, as proxysql.sql sets it up:
#
#   proxysql-primary HOSTGROUP 'NODE_URL...' OPTION_FILE CANDIDATES_HOSTGROUP
#
# The candidates need a hostgroup of their own. In HOSTGROUP all servers but the primary are
# OFFLINE_HARD, and ProxySQL deletes such rows whenever it saves its servers from runtime. Without
# the last argument, the script chooses among the rows that HOSTGROUP still has.
#
# Needs curl, flock, timeout and the mysql client. For https, add --cacert to curl. The scheduler
# passes no environment, so the programs must be on the shell's default PATH.
set -eu
group=$1 nodes=$2 options=$3 candidates=${4:-$1}

# The scheduler does not wait for the last run, whose older answer could undo this one's.
exec 9<"$options"
flock --nonblock 9 || exit 0

# The time limit keeps a client that hangs from holding the lock forever.
admin() { timeout 30 mysql --defaults-file="$options" --batch --skip-column-names --execute "$1"; }
address="hostname || ':' || port"
# A SHUNNED server counts as in use, because ProxySQL brings it back by itself.
used=$(admin "SELECT $address FROM runtime_mysql_servers
    WHERE hostgroup_id = $group AND status <> 'OFFLINE_HARD'")
unused=$(admin "SELECT $address FROM mysql_servers WHERE hostgroup_id IN ($group, $candidates)
    EXCEPT SELECT $address FROM runtime_mysql_servers
    WHERE hostgroup_id = $group AND status <> 'OFFLINE_HARD'")

# Prints the primary if the node names one, or "none" if the node rules out every server in use.
# Prints nothing otherwise.
ask() {
    verdict=${used:+none}
    for server in $used $unused; do
        reply=$(curl --silent --noproxy '*' --max-time 2 --write-out '%{http_code}' \
            "$1/primary/$server") || return 0
        case $reply in
            *200) verdict=$server; break ;;
            *'"not-primary"'*) ;;
            *) if echo "$used" | grep -qFx "$server"; then verdict=; fi ;;
        esac
    done
    [ -z "$verdict" ] || echo "$verdict"
}

# The first node that knows decides, so a frozen one delays nothing. If none knows, nothing changes.
primary=$(for node in $nodes; do (exec 9<&- 2>/dev/null; ask "$node") & done | head -n 1)
[ -n "$primary" ] && [ "$primary" != "$used" ] || exit 0

# One statement changes all rows, so that the table never has two ONLINE servers. A candidate's row
# is written last, so that its settings win. OFFLINE_HARD also drops the connections to a former
# source. ProxySQL starts from its disk, where an older primary must not remain.
columns="hostname, port, gtid_port, weight, compression, max_connections, max_replication_lag,
    use_ssl, max_latency_ms, comment"
admin "REPLACE INTO mysql_servers (hostgroup_id, status, $columns)
    SELECT $group, CASE WHEN $address = '$primary' THEN 'ONLINE' ELSE 'OFFLINE_HARD' END, $columns
    FROM mysql_servers WHERE hostgroup_id IN ($group, $candidates)
    ORDER BY hostgroup_id = $candidates;
    LOAD MYSQL SERVERS TO RUNTIME; SAVE MYSQL SERVERS TO DISK"
