"""`kingbus server`: the listeners for replicas."""
