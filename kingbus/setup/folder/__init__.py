"""A site's private folder.

| module | contains |
|---|---|
| `site` | the kind, servers, accounts, nodes and their places; the machines still to be added, replaced or retired |
| `folder`, `folder_files` | all contents, and their new secrets; a change of the files as one |
| `bundle` | the files of one machine, packed into one |
| `contents` | the generated accounts and files, and a node's configuration as plain keys |
| `templates` | the files that are made from `conf/` |
"""
