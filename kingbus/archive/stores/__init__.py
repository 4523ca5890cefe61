"""The kinds of store, and the encryption around them.

| module | contains |
|---|---|
| `directory`, `s3` | the stores in a directory and in S3 |
| `azure`, `azure_login` | the store in Azure Blob Storage, and its login |
| `gcs`, `gcs_login` | the store in Google Cloud Storage, and its login |
| `private_authority` | how the SDKs of Azure and Google trust `archive.ca` |
| `encrypting_store` | encryption around any of them, and its format |
| `hangs` | noticing a store that neither works nor fails |
"""
