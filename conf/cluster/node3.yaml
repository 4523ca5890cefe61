# Member 3 of a cluster of three on one machine, to try things out.
# Every key is explained in ../kingbus.yaml.
name: kingbus-3
peer-url: http://127.0.0.1:9592
admin-url: http://127.0.0.1:9597
metrics-addr: 127.0.0.1:2730
initial-cluster: kingbus-1=http://127.0.0.1:9590,kingbus-2=http://127.0.0.1:9591,kingbus-3=http://127.0.0.1:9592
initial-cluster-state: new
heartbeat-interval: 100ms
election-timeout: 1s
data-dir: data/kingbus-3
reserve-data-size: 4GB
segment-size: 64MB
log-level: info
