-- NOT RUN: this follows the source code of ProxySQL 2.7, but has never been tried with ProxySQL.
--
-- Sends hostgroup 10 to the server that the relay names as the primary. Install proxysql-primary.sh
-- as /usr/local/bin/proxysql-primary, set the addresses, and run this at ProxySQL's admin interface.
-- Give the applications' users `default_hostgroup = 10`. Keep both hostgroups out of
-- mysql_replication_hostgroups: a former source may be writable, and would be taken for a writer.

-- Every server that may become the source, by the address that the relay has for it. Send no
-- queries to hostgroup 11, and leave its rows ONLINE, because ProxySQL treats OFFLINE_HARD rows as
-- deleted. When a server becomes the primary, the script copies its row into hostgroup 10, with
-- settings such as use_ssl.
INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES
  (11, '10.0.0.11', 3306),
  (11, '10.0.0.12', 3306);
LOAD MYSQL SERVERS TO RUNTIME;
SAVE MYSQL SERVERS TO DISK;

-- The arguments are the applications' hostgroup, the nodes' metrics-addr, a client option file, and
-- the candidates' hostgroup. The option file has the host, port, user and password of the admin
-- interface, and ProxySQL's system user must be able to read it. An earlier row is deleted,
-- because only one copy of the script runs at a time.
DELETE FROM scheduler WHERE filename = '/usr/local/bin/proxysql-primary';
INSERT INTO scheduler (active, interval_ms, filename, arg1, arg2, arg3, arg4) VALUES
  (1, 500, '/usr/local/bin/proxysql-primary', '10',
   'http://10.0.0.1:2728 http://10.0.0.2:2728 http://10.0.0.3:2728',
   '/etc/proxysql-primary.cnf', '11');
LOAD SCHEDULER TO RUNTIME;
SAVE SCHEDULER TO DISK;
