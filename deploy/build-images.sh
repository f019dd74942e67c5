#!/usr/bin/env bash
# Usage: deploy/build-images.sh REGISTRY TAG [PROGRAM...]
#
# Builds the image REGISTRY/PROGRAM:TAG with Docker, and prints its name. PROGRAM is waybill or waybill-SERVICE, and the
# default is all of them. TAG is also the version that the programs report.
set -euo pipefail
registry=${1:?missing registry} tag=${2:?missing tag}
shift 2
(($#)) || set -- waybill waybill-{registry,router,retry,dlq,gateway}
cd "$(dirname "$0")/.."

for program; do
	flags=(--pull --file deploy/Dockerfile --build-arg "VERSION=$tag" --tag "$registry/$program:$tag")
	if [[ $program != waybill ]]; then
		flags+=(--target service --build-arg "PROGRAM=./services/${program#waybill-}/cmd/$program")
	fi
	docker build "${flags[@]}" . >&2
	echo "$registry/$program:$tag"
done
