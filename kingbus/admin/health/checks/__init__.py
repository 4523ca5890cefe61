"""The health checks behind `kingbus status` and `kingbus doctor`. Each check finds problems in the admin API's replies,
and the module `examination` runs all checks.
"""
