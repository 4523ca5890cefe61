"""Admin operations for the cluster key, which encrypts stored passwords, and for TLS certificates.

`cluster_key` distributes the key to all nodes, and writes the initial key and certificate records to the Raft log.
`rotation` has the routes that rotate the key and the certificate authority, and that issue and revoke the certificates
of clients. `listener_certificate` manages the certificate of the ports for replicas. `models` has the bodies and
replies.
"""
