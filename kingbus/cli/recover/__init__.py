"""`kingbus recover`.

| module | contains |
|---|---|
| `commands`, `options`, `progress` | `plan` and `run`, their options, and the progress of a run |
| `recoveries` | the commands for recoveries that are open at the relay |
| `undo` | `recover undo` |
"""
