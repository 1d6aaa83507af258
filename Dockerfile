# The broker in a small image, without root, its data in a volume. Carries the file layouts of apache/kafka and
# confluentinc/cp-kafka, so that compose files and test tools made for them work with this image's name.
#
# The binary is built from source. With `--build-arg RELEASE=VERSION`, it comes from that release's tarball for the
# image's architecture, which must be beside this file. One stage does both, because the classic builder runs unused stages too.
ARG RELEASE
ARG BUILD_IMAGE=${RELEASE:+debian:bookworm-slim}
FROM ${BUILD_IMAGE:-rust:1-slim-bookworm} AS build
ARG RELEASE
WORKDIR /src
# aws-lc-sys, zstd, lz4 and mimalloc compile C code.
RUN [ -n "$RELEASE" ] \
 || { apt-get update && apt-get install -y --no-install-recommends clang cmake make && rm -rf /var/lib/apt/lists/*; }
COPY . .
# The context has no .git. With `--build-arg KELDA_COMMIT=$(git rev-parse HEAD)`, a build between releases prints its commit.
ARG KELDA_COMMIT
RUN if [ -n "$RELEASE" ]; then \
      name="kelda-$RELEASE-linux-$(uname -m)" && tar -xf "$name.tar.gz" -C / --no-same-owner --strip-components=2 "$name/bin/kelda"; \
    else \
      cargo build --release --locked -p broker --bin kelda && strip -o /kelda target/release/kelda; \
    fi

FROM debian:bookworm-slim
# Compose files often use `nc -z localhost 9092` as a health check. OAUTHBEARER needs the CA
# certificates for HTTPS, and GSSAPI loads the Kerberos library.
RUN apt-get update && apt-get install -y --no-install-recommends netcat-openbsd ca-certificates libgssapi-krb5-2 \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
RUN useradd --uid 1000 --user-group --create-home --shell /bin/bash appuser \
 && install -d -o appuser -g appuser /var/lib/kafka/data /etc/kafka /etc/kafka/secrets /mnt/shared/config \
 && install -d /opt/kafka/bin \
 # A container whose command is `kelda serve` uses the volume too.
 && ln -s /var/lib/kafka/data /home/appuser/kelda-data
COPY --from=build /kelda /usr/local/bin/kelda
COPY docker/etc /etc
COPY broker/dist/kafka-tools.txt /opt/kafka/
RUN while read -r tool; do \
      ln -s kelda "/usr/local/bin/$tool" && ln -s /usr/local/bin/kelda "/opt/kafka/bin/$tool.sh"; \
    done < /opt/kafka/kafka-tools.txt \
 && ln -s kelda /usr/local/bin/cub \
 # Scripts from before Kafka 4 start one of these beside the broker.
 && ln -s /bin/true /usr/local/bin/zookeeper-server-start \
 && chown -R appuser:appuser /etc/confluent /etc/kafka /opt/kafka
USER appuser
WORKDIR /home/appuser
VOLUME /var/lib/kafka/data /etc/kafka/secrets /mnt/shared/config
EXPOSE 9092 9404
ENV KELDA_ADMIN_LISTENER=0.0.0.0:9404
ENV KELDA_BIND_ALL_INTERFACES=true
# The first check comes after the interval; with a start period newer engines wait 5 s. A check lasts as long as nothing changes, and
# while logs are recovered.
HEALTHCHECK --interval=100ms --timeout=10m --retries=2 CMD ["kelda", "health", "--watch"]
CMD ["/etc/kafka/docker/run"]
