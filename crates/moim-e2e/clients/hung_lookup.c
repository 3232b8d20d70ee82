// A library for LD_PRELOAD. No lookup of a host name returns.
#include <netdb.h>
#include <unistd.h>

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    for (;;) pause();
}
