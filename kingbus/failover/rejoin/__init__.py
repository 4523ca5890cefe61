"""Implements `kingbus source rejoin`, which makes a former source or a fresh copy a replica of the relay, and `kingbus
source fence`, which makes a server read-only.

`runner` orders the steps. `comparison` and `sets` find the transactions that only this server has, `own_log` saves them
from its binlog and decides whether clients may have seen them committed, and `rewind` undoes them. `replication`
attaches the server to the relay, and `options` defines the options and the exceptions.
"""
