"""Passes the statements of a `--queries-as` user on to the source.

| module | contains |
|---|---|
| `pass_through`, `source_answers` | which statements go to the source, and amended answers |
| `source_access`, `source_session` | the way to the source, and a client's session there |
| `answer_copy` | copies the source's answer to the client |
"""
