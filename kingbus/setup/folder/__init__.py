"""A site's private folder.

| module | contains |
|---|---|
| `site` | the kind, servers, accounts, nodes and their places; the machines still to be added, replaced or retired |
| `folder`, `folder_files` | all contents, and their new secrets; a change of the files as one |
| `bundle`, `config_text` | the files of one machine, packed into one; a node's configuration as plain keys |
| `contents`, `templates` | the generated accounts and files; those made from `conf/` |
"""
