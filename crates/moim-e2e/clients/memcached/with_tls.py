"""Stores and reads a large value with pymemcache over TLS. The argument is the port, and the certificates are in ./tls."""

import ssl
import sys

from pymemcache.client.base import Client  # type: ignore[import-not-found]

context = ssl.create_default_context(cafile="tls/ca.pem")
context.load_cert_chain("tls/app.pem", "tls/app.key")
client = Client(("127.0.0.1", int(sys.argv[1])), tls_context=context, default_noreply=False)
value = bytes(range(256)) * 3_000
assert client.set("k", value) and client.get("k") == value
