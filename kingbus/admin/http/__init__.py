"""The HTTP server of the admin API.

`server`, `connection` and `tls` handle sockets, HTTP/1.1 and HTTPS. `access`, `callers` and `rules` authenticate,
authorize and audit requests. `app` and `endpoints` build the FastAPI routes and the `/docs` page, and `answers` encodes
replies. `page` serves the status page. `pacing` limits the work that clients of the metrics port cause.
"""
