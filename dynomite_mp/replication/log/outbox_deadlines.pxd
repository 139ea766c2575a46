# outbox_deadlines.py is compiled, because a memcached leader calls it for each entry.
