"""What a backup of a database says about itself: `metadata` finds its GTID set, and `dump_contents` reads a dump."""
