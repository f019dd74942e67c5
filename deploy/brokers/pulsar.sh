#!/usr/bin/env bash
# Runs Apache Pulsar standalone locally without Docker, on dedicated loopback ports, using pulsar/standalone.conf.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

binary=${PULSAR_PORT:-25700}
http=${HTTP_PORT:-25701}
bookie=${BOOKIE_PORT:-25702}
major=${WAYBILL_PULSAR:-5}
case $major in
5) version=5.0.1 ;;
4) version=4.2.4 ;;
*) fail "WAYBILL_PULSAR is \"$major\"; set it to 4 or 5" ;;
esac
libraries=$cache/waybill-tests/pulsar-$version

settings() {
	echo "PULSAR_PORT, HTTP_PORT and BOOKIE_PORT set the ports ($binary $http $bookie).
HEAP and DIRECT limit heap and direct memory (${HEAP:-512m}, ${DIRECT:-384m}).
JAVA_OPTIONS sets other JVM options. BROKER_CONFIG adds lines to standalone.conf.
WAYBILL_PULSAR selects the major version, 4 or 5 ($major)."
}

install_server() {
	[ -d "$libraries" ] || download
	if [ "$major" = 5 ] && [[ $(java --version) =~ \ ([0-9]+) ]] && ((BASH_REMATCH[1] < 21)); then
		fail "Pulsar 5 needs Java 21 or later; put Java 25 in PATH, or set WAYBILL_PULSAR to 4"
	fi
}

# download puts the broker's JAR files into one directory.
download() {
	local staging=$libraries.new
	rm -rf "$staging"
	maven -f "$script_dir/pulsar/pom.xml" "-Ppulsar-$major" "-Dpulsar.version=$version" dependency:copy-dependencies \
		-DincludeScope=runtime "-DoutputDirectory=$staging"
	mv "$staging" "$libraries"
}

serve() {
	rm -f "$dir/server.pid" "$dir/log"
	mkdir -p "$dir/meta" "$dir/bookie"
	configuration >"$dir/standalone.conf"
	cd "$dir"
	# shellcheck disable=SC2046 # word splitting is intended
	java $(java_arguments) -cp "$libraries/*" org.apache.pulsar.PulsarStandaloneStarter --config "$dir/standalone.conf" \
		--no-functions-worker --no-stream-storage --advertised-address 127.0.0.1 --metadata-dir "$dir/meta" \
		--bookkeeper-dir "$dir/bookie" --bookkeeper-port "$bookie" --num-bookies 1 >>"$dir/log" 2>&1 &
	children+=($!)
	echo $! >"$dir/server.pid"
}

configuration() {
	cat "$script_dir/pulsar/standalone.conf"
	printf '%s\n' "brokerServicePort=$binary" "webServicePort=$http" "${BROKER_CONFIG:-}"
}

java_arguments() {
	echo "-Xms128m -Xmx${HEAP:-512m} -XX:MaxDirectMemorySize=${DIRECT:-384m} ${JAVA_OPTIONS:--XX:+UseSerialGC -XX:TieredStopAtLevel=1}"
	echo "-XX:+ExitOnOutOfMemoryError -Dpulsar.allocator.exit_on_oom=true -Dlog4j2.configurationFile=$script_dir/pulsar/log4j2.xml -Dlog4j2.disableJmx=true"
	echo "-Dio.netty.leakDetectionLevel=disabled -Dio.netty.tryReflectionSetAccessible=true -Dio.netty.recycler.maxCapacityPerThread=4096"
	local metadata=org.apache.pulsar.metadata.bookkeeper.PulsarMetadata
	echo "-Dbookkeeper.metadata.bookie.drivers=${metadata}BookieDriver -Dbookkeeper.metadata.client.drivers=${metadata}ClientDriver"
	local package
	for package in java.base/java.nio java.base/jdk.internal.misc java.base/sun.net java.base/jdk.internal.platform java.base/java.util.zip \
		java.base/sun.security.jca java.management/sun.management jdk.management/com.sun.management.internal; do
		echo "--add-opens=$package=ALL-UNNAMED"
	done
}

# Pulsar creates the default namespace last. Its health check then writes and reads a message. That loads the storage
# code, which can otherwise delay the first publish by many seconds on a busy machine.
ready() {
	listening "$binary" && responds /admin/v2/namespaces/public/default && responds /admin/v2/brokers/health
}

# responds reports whether a GET request succeeds. A server that refuses the script's credentials also counts.
responds() {
	case "$(http_status "$1")" in 200 | 401) ;; *) false ;; esac
} 2>/dev/null

# http_status prints the HTTP status code of a GET request for the given path. It sends the broker's own token if
# BROKER_CONFIG sets one.
http_status() {
	local token
	token=$(sed -n 's/^brokerClientAuthenticationParameters=token://p' <<<"${BROKER_CONFIG:-}")
	exec 4<>"/dev/tcp/127.0.0.1/$http" || return 0
	printf 'GET %s HTTP/1.0\r\n%s\r\n' "$1" "${token:+Authorization: Bearer $token$'\r\n'}" >&4
	local line
	read -r line <&4 || true
	exec 4>&-
	line=${line#* }
	echo "${line%% *}"
} 2>/dev/null

address() {
	echo "pulsar://127.0.0.1:$binary"
	echo "http://127.0.0.1:$http"
}

main "$@"
