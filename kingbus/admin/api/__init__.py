"""The contract of the admin API, and its client. This package must not depend on a running node.

`scripts/gen client` generates the client's methods, `client_routes`, and their types,
`kingbus.api_types`, from the routes.
"""
