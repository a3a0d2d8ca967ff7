# A broker image that accepts the environment variables of the apache/kafka image. Build it from the repository root:
#
#   docker build -f packaging/Dockerfile -t strandline .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release --bin strandline && make notices

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists \
    && useradd --uid 1000 --no-create-home strandline \
    && install -d -o strandline /var/lib/kafka/data
COPY --from=build /source/target/release/strandline /usr/local/bin/
COPY --from=build /source/LICENSE* /usr/share/doc/strandline/
USER 1000
# KAFKA_LOG_DIRS takes precedence over this default.
ENV KAFKA_LOG_DIR=/var/lib/kafka/data
VOLUME /var/lib/kafka/data
EXPOSE 9092 9404
# Log recovery after a crash may take minutes. The first successful check ends the start period.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10m \
    CMD ["curl", "--fail", "--silent", "http://127.0.0.1:9404/readyz"]
ENTRYPOINT ["strandline"]
CMD ["serve", "--from-env", "--http", "0.0.0.0:9404"]
