"""The cluster's status web page at `/`.

`routes` serves the static files and the data stream. `live` collects the data once for all browsers, using `headline`,
`replica_rows` and `events` for the sections of the page. The browser's entry point is `page.js`.
"""
