"""The cluster's status web page at `/`.

`routes` serves the static files and the data stream. `live` collects the data once for all browsers, and `events` words
the recent events. The browser's entry point is `page.js`.
"""
