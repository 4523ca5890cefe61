"""Helpers that all admin API operations share: the decorators that define routes (`operation`), writing to and waiting
for the Raft log (`proposals`), the form of a problem in replies (`views`), and the audit log (`audit`).
"""
