"""The rehearsal: a session store in two regions, through almost an hour of faults and planned changes.

`network` makes the machines, and `cluster` runs the servers on them. `schedule` runs the `events`, and `overlap` combines
them. Meanwhile, `application` sends the requests of the `users` and each `listing` through three `libraries`. `history`
decides what a read may return, `ledger` counts the outcomes, and `audit` reads the sessions back. `monitor` samples the
servers. `summary` and `chart` present the results.
"""
