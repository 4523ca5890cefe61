"""The base classes of the admin API's models (`schema`), its errors and its HTTP client. This package must not depend
on a running node.

`scripts/gen client` generates the client's methods (`client_routes`) and their types (`kingbus.base.api_types`) from
the API's routes.
"""
