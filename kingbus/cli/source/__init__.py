"""Implements `kingbus source`, the commands that configure and inspect the MySQL server whose binlog is relayed."""
