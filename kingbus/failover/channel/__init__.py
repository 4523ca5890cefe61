"""Changes a replica's channel: `locks` keeps others out, and `change` stops, changes and starts the channel.

`locks` also finds and ends the session that holds a lock, and has the lock that warns the guards before semi-sync is
switched off. `change` also reads and builds a channel's connection options, finds the moment at which a MySQL replica
stops without delay, and pauses the receivers of a semi-sync replica, which disturb each other.
"""
