"""Runs six Redis libraries through restarts and failures, each as a plain, a Sentinel and a cluster client.

One program for each language runs its clients. It gets these arguments:

    default|tuned  PROXY_PORT  PLAIN_PORT,...  CLUSTER_PORT,...

Every 200 ms, each client sends `RPUSH NAME:{NUMBER % 30} NUMBER`, without waiting for earlier replies. The program prints
`sent NAME NUMBER UNIX_MS` before a request, and `ended NAME NUMBER UNIX_MS [ERROR]` after it.
The tuned settings are those in docs/failover.md.
"""
