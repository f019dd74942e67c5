# Builds static, non-root Waybill images. Run from the repository root:
#   docker build -f deploy/Dockerfile --build-arg VERSION=$(git describe --tags --always) -t waybill .
#   docker build -f deploy/Dockerfile --target service --build-arg PROGRAM=./services/router/cmd/waybill-router -t waybill-router .
# The tags name no patch version, so that a build with --pull has the latest security fixes.
FROM golang:1.27-alpine3.24 AS build
ARG VERSION=dev
ARG PROGRAM=./cmd/waybill
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/root/.cache/go-build --mount=type=cache,target=/go/pkg/mod \
	export CGO_ENABLED=0 && \
	go build -buildvcs=false -trimpath -ldflags "-X main.version=$VERSION" -o /program "$PROGRAM" && \
	sh deploy/notices.sh "$PROGRAM" THIRD_PARTY_NOTICES.txt

# Minimal image with a single service.
FROM scratch AS service
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /program /program
COPY --from=build /src/LICENSE /src/THIRD_PARTY_NOTICES.txt /usr/share/doc/waybill/
USER 10001:10001
ENTRYPOINT ["/program"]

# All-in-one image, which also provides the CLI.
FROM alpine:3.24 AS waybill
# A new named volume takes the owner of the directory that it is mounted on.
RUN adduser -D -u 10001 waybill && install -d -o waybill -g waybill /data /etc/waybill /etc/waybill-server /etc/waybill-admin /etc/waybill-broker /credentials
COPY --from=build /program /usr/local/bin/waybill
COPY --from=build /src/LICENSE /src/THIRD_PARTY_NOTICES.txt /usr/share/doc/waybill/
USER 10001:10001
ENTRYPOINT ["waybill"]
CMD ["up", "--data", "/data"]
