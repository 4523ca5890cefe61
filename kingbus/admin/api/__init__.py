"""The request models, reply models, errors and HTTP client of the admin API. This package must not depend on a running
node.

`scripts/gen client` generates the client's methods (`client_routes`) and their types (`kingbus.base.api_types`) from
the API's routes.
"""
