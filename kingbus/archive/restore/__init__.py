"""Makes a new cluster's first log from an archive.

`plan` decides what is restored and carries over where the log stood, `log` writes the entries, and `first_directory`
creates the data directory.
"""
