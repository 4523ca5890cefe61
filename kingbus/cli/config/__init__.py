"""`kingbus config`, and the module `file`, which loads the local node's configuration for any
command.
"""
