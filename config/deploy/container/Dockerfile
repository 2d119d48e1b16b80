# Run in the repository's root: docker build --file config/deploy/container/Dockerfile --tag spillgate .
# On Alpine, Rust links musl statically, so the final image needs no library.
FROM rust:1.95-alpine AS build
# hadolint ignore=DL3018
RUN apk add --no-cache ca-certificates make musl-dev
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist --bin spillgate

FROM scratch
COPY --from=build /src/target/dist/spillgate /spillgate
# the public authorities, for a Redis with rediss://
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# any user except root works; a directory for data_dir must belong to this user
USER 65532:65532
EXPOSE 8470 8471/udp 8472
ENTRYPOINT ["/spillgate"]
CMD ["serve"]
