#!/usr/bin/env bash
# Runs Apache Artemis locally without Docker, on dedicated loopback ports, using artemis/broker.xml.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

stomp=${STOMP_PORT:-25695}
plain=${STOMP_PLAIN_PORT:-25696}
http=${HTTP_PORT:-25697}
core=${CORE_PORT:-25698}
archived=2.44.0 # the release whose complete distribution is downloaded
release=${WAYBILL_ARTEMIS:-2.58}
case $release in
2.58) version=2.58.0 ;;
2.44) version=2.44.0 ;;
*) fail "WAYBILL_ARTEMIS is \"$release\"; set it to 2.44 or 2.58" ;;
esac
server=$cache/waybill-tests/artemis-$version
user=waybill:waybill
template=$server/instance # copied to create each broker instance

settings() {
	echo "STOMP_PORT, STOMP_PLAIN_PORT, HTTP_PORT and CORE_PORT set the ports ($stomp $plain $http $core).
HEAP limits the Java heap (${HEAP:-256M}). JAVA_OPTIONS sets other JVM options.
BROKER_CONFIG adds broker properties on top of broker.xml.
WAYBILL_ARTEMIS selects the release, 2.44 or 2.58 ($release)."
}
extra_usage() { echo "  ctl ...   run the artemis CLI against this server, for example: ctl queue stat"; }
extra_command() {
	[ "${1:-}" = ctl ] || usage
	exec "$dir/instance/bin/artemis" "${@:2}" --url "tcp://127.0.0.1:$core" --user "${user%:*}" --password "${user#*:}"
}

install_server() {
	[ -x "$server/bin/artemis" ] || download
	[ -x "$template/bin/artemis" ] || create_template
}

download() {
	local staging=$server.new
	rm -rf "$staging"
	mkdir -p "$staging"
	maven dependency:copy "-Dartifact=org.apache.activemq:apache-artemis:$archived:tar.gz:bin" "-DoutputDirectory=$staging"
	tar -xzf "$staging/apache-artemis-$archived-bin.tar.gz" -C "$staging"
	[ "$version" = "$archived" ] || replace_broker "$staging/apache-artemis-$archived"
	mv "$staging/apache-artemis-$archived" "$server"
	rm -rf "$staging"
}

# replace_broker replaces the broker in a distribution with the modules of the selected release. The launcher, the
# logging libraries and the web server with its console remain.
replace_broker() {
	find "$1/lib" -type f ! -name 'artemis-web-*' ! -name 'jetty-*' ! -name 'jakarta.security.*' ! -name 'log4j-*' \
		! -name 'guava-*' ! -name 'failureaccess-*' -delete
	maven -f "$script_dir/artemis/pom.xml" "-Dartemis.version=$version" dependency:copy-dependencies -DincludeScope=runtime "-DoutputDirectory=$1/lib"
	mv "$1/lib/artemis-boot-$version.jar" "$1/lib/artemis-boot.jar"
}

serve() {
	local instance=$dir/instance
	rm -f "$dir/server.pid" "$dir/log"
	[ -x "$instance/bin/artemis" ] || create "$instance"
	cp "$script_dir/artemis/broker.xml" "$instance/etc/broker.xml"
	configuration >"$instance/etc/broker.properties"
	JAVA_ARGS="$(java_arguments)" "$instance/bin/artemis" run --properties "$instance/etc/broker.properties" >>"$dir/log" 2>&1 &
	children+=($!)
	echo $! >"$dir/server.pid"
}

# create_template creates a broker instance once, because that takes several seconds. Its broker.xml is not used.
create_template() {
	rm -rf "$template.new"
	"$server/bin/artemis" create "$template.new" --silent --name waybill --user "${user%:*}" --password "${user#*:}" --role amq --require-login \
		--nio --no-autotune --host 127.0.0.1 --http-host 127.0.0.1 --http-port 8161 --relax-jolokia >&2
	mv "$template.new" "$template"
}

# create copies the template to the given directory and adjusts its paths and HTTP port.
create() {
	cp -R "$template" "$1"
	sed -i "s|$template.new|$1|g; s|:8161|:$http|g" "$1"/bin/* "$1"/etc/*
	# On an acceptor with securityDomain=certificates, a client certificate for CN=127.0.0.1 logs in as the user.
	echo "${user%:*}=CN=127.0.0.1" >"$1/etc/certificate-users.properties"
	cat >>"$1/etc/login.config" <<CONF

certificates {
	org.apache.activemq.artemis.spi.core.security.jaas.TextFileCertificateLoginModule required
		org.apache.activemq.jaas.textfiledn.user="certificate-users.properties"
		org.apache.activemq.jaas.textfiledn.role="artemis-roles.properties";
};
CONF
}

java_arguments() {
	echo "-Xms128M -Xmx${HEAP:-256M} ${JAVA_OPTIONS:--XX:+UseSerialGC -XX:TieredStopAtLevel=1}"
	echo "-Dwaybill.host=127.0.0.1 -Dwaybill.stomp=$stomp -Dwaybill.disk=99"
	echo "-Dhawtio.offline=true -Dhawtio.realm=activemq -Dhawtio.rolePrincipalClasses=org.apache.activemq.artemis.spi.core.security.jaas.RolePrincipal"
	echo "-Djolokia.policyLocation=classpath:jolokia-access.xml -Dlog4j2.disableJmx=true --add-opens java.base/jdk.internal.misc=ALL-UNNAMED"
}

# configuration adds a second STOMP acceptor without prefixes and a CORE acceptor for the CLI.
configuration() {
	acceptor plain "$plain" STOMP
	acceptor core "$core" CORE
	printf '%s\n' "${BROKER_CONFIG:-}"
}

acceptor() {
	cat <<CONF
acceptorConfigurations.$1.factoryClassName=org.apache.activemq.artemis.core.remoting.impl.netty.NettyAcceptorFactory
acceptorConfigurations.$1.params.host=127.0.0.1
acceptorConfigurations.$1.params.port=$2
acceptorConfigurations.$1.params.protocols=$3
CONF
}

# Artemis logs AMQ241004 last, once the management API is available.
ready() { grep -q 'AMQ241004' "$dir/log" 2>/dev/null && listening "$plain" && stomp_responds; }

# stomp_responds reports whether the broker replies to a STOMP login. The first login can take several seconds on a busy
# machine, which could exceed a client's timeout.
stomp_responds() (
	exec 3<>"/dev/tcp/127.0.0.1/$stomp" &&
		printf 'CONNECT\naccept-version:1.2\nhost:127.0.0.1\nlogin:%s\npasscode:%s\n\n\0' "${user%:*}" "${user#*:}" >&3 &&
		read -r -d '' -t 60 <&3 || exit 1
	printf 'DISCONNECT\n\n\0' >&3
) 2>/dev/null

address() {
	echo "stomp://$user@127.0.0.1:$stomp"
	echo "stomp://$user@127.0.0.1:$plain"
	echo "http://$user@127.0.0.1:$http"
}

main "$@"
