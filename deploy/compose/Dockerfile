# A machine of the cluster, from the package: put keelson_*.deb beside this file first.
FROM debian:bookworm-slim AS package
COPY keelson_*.deb /tmp/
# Unpacked in a stage of its own, so that the image does not hold the programs twice.
RUN dpkg-deb --extract /tmp/keelson_*.deb /package

FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends containerd runc nftables xfsprogs ca-certificates iproute2 procps \
 && rm -rf /var/lib/apt/lists/*
COPY --from=package /package/usr /usr
COPY machine /usr/local/bin/machine
# Images, volumes and the store cannot lie on the container's own file system: it is made of layers itself.
VOLUME ["/var/lib/keelson", "/etc/keelson"]
EXPOSE 6443
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/machine"]
