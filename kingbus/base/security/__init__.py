"""Secrets and certificates, for every layer that uses them.

| module | contains |
|---|---|
| `secrets` | values that are never printed, the cluster key, and whether a file with a secret is private enough |
| `login_files` | password and token files that also have the former secret |
| `aws_files` | whether the AWS credentials or config file has changed |
| `authority` | the cluster's certificate authority |
| `certificate_files`, `reloaded_files` | certificates that operators provide, and their renewal |
| `requirement`, `revocations` | what a login requires of TLS, and revoked certificates |
"""
