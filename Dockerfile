# The gcache container image: the executable, its shared libraries and the files they read.
# `./justw image` builds the same image from an existing executable, without Docker, using only the last stage.

FROM rust:1.95-bookworm AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends clang libclang-dev make protobuf-compiler \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /gcache
COPY . .
RUN cargo build --locked --release \
    && ecs/image/files target/release/gcache /image

FROM scratch
COPY --from=build /image/ /
# These directories are writable by the unprivileged user below.
VOLUME ["/data", "/monitoring"]
USER 65532:65532
EXPOSE 9999 8001 7000 2112
STOPSIGNAL SIGTERM
ENTRYPOINT ["/gcache"]
