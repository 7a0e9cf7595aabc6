# The gcache container image: the executable, its shared libraries and the files they read.
# `./justw image` builds the same image from an existing executable, without Docker, using only the last stage.

FROM rust:1.100-bookworm AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends clang libclang-dev libssl-dev make pkgconf protobuf-compiler \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /gcache
COPY . .
# The build context has no .git. Pass `--build-arg GCACHE_COMMIT=$(git rev-parse HEAD)`, or the commit is "unknown".
ARG GCACHE_COMMIT
# `release` omits link-time optimization.
ARG GCACHE_BUILD_PROFILE=dist
# The cache mounts, which require BuildKit, keep compiled dependencies between builds.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/gcache/target,sharing=locked \
    cargo build --locked --profile "$GCACHE_BUILD_PROFILE" --jobs "$(ecs/image/jobs)" \
    && ecs/image/files "target/$GCACHE_BUILD_PROFILE/gcache" /image /volumes

FROM scratch
COPY --from=build /image/ /
# A runtime may copy a mount point's owner to its volume, and an EFS access point refuses any owner but its own.
COPY --from=build --chown=65532:65532 /volumes/ /
VOLUME ["/data", "/monitoring"]
USER 65532:65532
EXPOSE 9999 9379 8001 7000 2112
STOPSIGNAL SIGTERM
ENTRYPOINT ["/gcache"]
