"""The HTTP server of the admin API.

`server`, `connection` and `tls` handle sockets, HTTP/1.1 and HTTPS. `access`, `callers`, `rules` and `audit_details`
authenticate, authorize and audit requests. `app` and `endpoints` build the FastAPI routes, and `answers` and
`long_reply` encode replies. `find_routes` serves binlog searches, `page` the status page, and `api_page` the `/docs`
page. `proxy_questions` answers proxies on the metrics port, and `pacing` limits the work that they cause.
"""
