# The image of Moim: the program, its libraries, root certificates and licence notices. It has no shell, and does not run as root.
#
#   docker build -t moim:0.8.0 .
#
# The image of `make dist` is faster, because its program is built with profile-guided optimisation.
#
# BUILD_IMAGE needs Rust, a C compiler and Debian's layout. BASE_IMAGE can also be an image with the same or a later glibc, such as
# debian:bookworm-slim if you want a shell.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=scratch

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
# The commit that `moim --version` shows. The build has no .git directory.
ARG SOURCE_COMMIT
RUN CARGO_PROFILE_DIST_STRIP=debuginfo cargo build --profile dist --locked -p moim
# Collect the root certificates, the licence notices and the directory for the data. An empty base also needs the libraries and their index.
ARG BASE_IMAGE
RUN mkdir -p /files/etc/ssl/certs /files/usr/share/doc/moim /volume/data \
    && scripts/licence-notices >/files/usr/share/doc/moim/LICENSES \
    && cp /etc/ssl/certs/ca-certificates.crt /files/etc/ssl/certs/ \
    && if [ "$BASE_IMAGE" = scratch ]; then \
         ldd target/dist/moim >/tmp/libraries || exit; \
         for word in /etc/ld.so.cache $(cat /tmp/libraries); do \
           case $word in /*) cp --parents --dereference "$word" /files || exit ;; esac; \
         done; \
       fi

FROM ${BASE_IMAGE}
COPY --from=build /files/ /
COPY --from=build /src/target/dist/moim /usr/local/bin/moim
COPY --from=build --chown=65532:65532 /volume/ /
USER 65532:65532
WORKDIR /data
# The server refuses to start with these addresses unless it has a password and --advertise.
ENV PATH=/usr/local/bin:/usr/bin:/bin \
    MOIM_NODE_DATA_DIR=/data/moim \
    MOIM_NODE_LISTEN_REDIS=0.0.0.0:6379 \
    MOIM_NODE_LISTEN_CLUSTER=0.0.0.0:6479 \
    MOIM_NODE_LISTEN_HTTP=0.0.0.0:7379 \
    MOIM_NODE_LISTEN_PEER=0.0.0.0:8379
VOLUME /data
EXPOSE 6379 6479 7379 8379
HEALTHCHECK --interval=10s --start-period=1m CMD ["moim", "ready"]
ENTRYPOINT ["moim"]
CMD ["server"]
