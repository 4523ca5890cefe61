"""The contract of the admin API, and its client. Knows nothing of a running node.

`scripts/gen client` generates the client's methods, `client_routes`, and their types,
`kingbus.api_types`, from the routes.
"""
