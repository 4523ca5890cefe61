"""Changes a replica's channel: `locks` keeps others out, and `change` stops, changes and starts the channel.

`monitor` finds the moment at which a MySQL replica stops without delay.
"""
