"""Point-in-time recovery: transactions found by time, GTID or table, and where a recovery ends.

Reads the log and the archive as one. Must not know HTTP, configuration files or the server that is
recovered.

    times                                  parses times
    commit_times, row_counts               read events; image_sizes handles many rows at once
    whole_log, file_scan, moments          read the log in order, and find a moment in it
    doubts                                 says if the times around an end contradict it
    ends                                   the end of the log at a transaction or moment
    question, criteria, search             a search: its options, its conditions, and its steps
    xa_outcomes, search_limits             how XA ended; what a search misses
    scanner, prefilter, descriptions       find and describe the transactions in a file's batches
    plan, plan_backup, plan_start          what a recovery needs, by what the backup contains
    dump_contents, plan_statements         the rows and the end of a dump; the SQL to type
    dependence, dependents                 which transactions depend on some that are left out
    filter_survey, foreign_keys            what stands in the way of recovering only some tables
    ranges, table_log                      the bytes of chosen transactions or tables, for an undo
"""
