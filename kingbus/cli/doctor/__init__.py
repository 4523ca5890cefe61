"""Implements `kingbus doctor`, which fetches the cluster's status, runs the checks in `admin.health.checks` on it, and
prints the problems found.
"""
