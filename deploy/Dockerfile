# docker build -f deploy/Dockerfile -t evermint .
#
# To skip the compilation, unpack a release archive, and add --build-context archive=DIRECTORY.

FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends python3-venv
WORKDIR /src
COPY . .
RUN deploy/package && mkdir /evermint && tar -xzf target/package/*.tar.gz --strip-components=1 -C /evermint

FROM scratch AS archive
COPY --from=build /evermint /

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --home-dir /var/lib/evermint --create-home evermint \
    && install -d -m 700 -o evermint /var/backups/evermint
COPY --from=archive /licenses /usr/share/doc/evermint/licenses
COPY --from=archive /bin/evermint /usr/local/bin/evermint
USER evermint
ENV EVERMINT_DATA_DIR=/var/lib/evermint/data
VOLUME /var/lib/evermint
EXPOSE 7443 7444 7445
# With TLS, `evermint health` needs the API's name and CA. The admin listener needs neither.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD bash -c 'at=${EVERMINT_ADMIN_LISTEN:-127.0.0.1:7445}; host=${at%:*}; exec 3<>"/dev/tcp/${host//[][]/}/${at##*:}" && printf "GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n" >&3 && head -n 1 <&3 | grep " 200 "' || evermint health || exit 1
# After SIGTERM, running mints finish: use --stop-timeout 190.
ENTRYPOINT ["evermint"]
CMD ["serve"]
