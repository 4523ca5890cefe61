"""The protobuf message classes for Raft log entries, for network traffic between cluster members, and for records in a
node's database.

The modules are generated from the `.proto` files by `scripts/gen proto`; `scripts/gen proto --check` detects outdated
modules. This package contains no logic.
"""
