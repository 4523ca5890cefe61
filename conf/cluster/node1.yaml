# Member 1 of a cluster of three on one machine, to try things out.
# Every key is explained in ../kingbus.yaml.
name: kingbus-1
peer-url: http://127.0.0.1:9590
admin-url: http://127.0.0.1:9595
metrics-addr: 127.0.0.1:2728
initial-cluster: kingbus-1=http://127.0.0.1:9590,kingbus-2=http://127.0.0.1:9591,kingbus-3=http://127.0.0.1:9592
initial-cluster-state: new
heartbeat-interval: 100ms
election-timeout: 1s
data-dir: data/kingbus-1
reserve-data-size: 4GB
segment-size: 64MB
log-level: info
