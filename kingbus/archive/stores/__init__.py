"""The kinds of store, and the encryption around them.

| module | contains |
|---|---|
| `directory`, `s3`, `s3_connection` | the stores in a directory and in S3 |
| `azure`, `azure_connection`, `azure_login` | the store in Azure Blob Storage, its client and its login |
| `gcs`, `gcs_connection`, `gcs_login` | the store in Google Cloud Storage, its requests, and its login |
| `private_authority` | how the SDKs of Azure and Google trust `archive.ca` |
| `time_limits` | how long a request to an object store may take |
| `encrypting_store`, `cipher` | encryption around any of them, and its format |
| `write_test` | whether a node may write to the store |
| `hangs` | noticing a store that neither works nor fails |
"""
