"""What the cluster knows about the applications' proxies: `table` holds those that ask this node."""
