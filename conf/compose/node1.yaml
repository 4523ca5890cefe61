# Node 1 of ../compose.yaml. Every key is explained in ../kingbus.yaml.
name: node1
peer-url: http://node1:9590
admin-url: https://node1:9595
metrics-addr: 0.0.0.0:2728
initial-cluster: node1=http://node1:9590,node2=http://node2:9590,node3=http://node3:9590
data-dir: /var/lib/kingbus
reserve-data-size: 4GB
segment-size: 64MB
server:
  addr: 0.0.0.0:3390
  # The port that ../compose.yaml publishes. That file fills in the host from KINGBUS_HOST.
  advertise: "this-host.invalid:3390"
  user: replica
# ../compose.yaml writes these two files from its variables.
cluster-key-file: /tmp/cluster.key
auth:
  token-file: /tmp/admin.token
tls:
  admin: {names: [localhost]}
