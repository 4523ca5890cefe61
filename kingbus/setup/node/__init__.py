"""The part of `kingbus setup` that runs in a node: `site_revision`, which `register` adds to it."""
