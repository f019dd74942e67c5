#!/usr/bin/env bash
# Runs one RabbitMQ node locally without Docker. It uses dedicated loopback ports, so it can run next to another
# RabbitMQ.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

amqp=${AMQP_PORT:-25690}
management=${MANAGEMENT_PORT:-25691}
epmd=${EPMD_PORT:-25692}
distribution=${DISTRIBUTION_PORT:-25693}
major=${WAYBILL_RABBITMQ:-4}
case $major in
4) version=4.2.5 ;;
3) version=3.10.8 ;;
*) fail "WAYBILL_RABBITMQ is \"$major\"; set it to 3 or 4" ;;
esac
prefix=$cache/waybill-tests/rabbitmq-$version

settings() {
	echo "AMQP_PORT, MANAGEMENT_PORT, EPMD_PORT and DISTRIBUTION_PORT set the ports
($amqp $management $epmd $distribution). BROKER_CONFIG adds lines to rabbitmq.conf.
WAYBILL_RABBITMQ selects the major version, 3 or 4 ($major)."
}
extra_usage() {
	echo "  ctl ...   run rabbitmqctl against this server"
	echo "  epmd      run only Erlang's port mapper, for the nodes of a cluster, until standard input closes"
}
extra_command() {
	case ${1:-} in
	ctl)
		environment
		exec "$sbin/rabbitmqctl" "${@:2}"
		;;
	epmd) hold_epmd ;;
	*) usage ;;
	esac
}

# hold_epmd runs a port mapper that outlives any one node, and prints its port when it is ready.
hold_epmd() {
	install
	environment
	start_epmd
	trap 'kill "${children[@]}"' EXIT
	until listening "$epmd"; do
		kill -0 "${children[@]}"
		sleep 0.1
	done
	echo "$epmd"
	while read -r; do :; done
}

start_epmd() {
	epmd -port "$epmd" -address 127.0.0.1 >/dev/null 2>&1 &
	children+=($!)
}

# system_sbin prints the directory with the scripts of an installed RabbitMQ of the selected major version. It looks in
# PATH, and then behind the wrapper that Debian packages put there.
system_sbin() {
	local server
	for server in $(type -aP rabbitmq-server) /usr/lib/rabbitmq/bin/rabbitmq-server; do
		server=$(readlink -e "$server") || continue
		if compgen -G "${server%/*}/../plugins/rabbit-$major.*" >/dev/null; then
			echo "${server%/*}"
			return
		fi
	done
	return 1
}

# install_server installs RabbitMQ and Erlang from conda-forge. Such an installation cannot be moved into place, so a
# file marks it as complete.
install_server() {
	if system_sbin >/dev/null || [ -e "$prefix/complete" ]; then return; fi
	command -v micromamba >/dev/null || fail "RabbitMQ $major.x is not installed; put its rabbitmq-server in PATH, or put" \
		"micromamba in PATH so that this script can install $version, or set WAYBILL_RABBITMQ to an installed major version (3 or 4)"
	rm -rf "$prefix"
	micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "rabbitmq-server=$version" >&2
	touch "$prefix/complete"
}

# serve runs the server directly, because the wrapper on PATH would change the user and the environment.
serve() {
	environment
	mkdir -p "$dir/home" "$RABBITMQ_MNESIA_BASE"
	rm -f "$dir/server.pid" "$dir/log"
	echo '[rabbitmq_management,rabbitmq_auth_mechanism_ssl].' >"$RABBITMQ_ENABLED_PLUGINS_FILE"
	configuration >"$RABBITMQ_CONFIG_FILE"
	advanced >"$RABBITMQ_ADVANCED_CONFIG_FILE"
	# Start epmd explicitly. Otherwise the node starts one that keeps running after the node exits.
	listening "$epmd" || start_epmd
	"$sbin/rabbitmq-server" >>"$dir/log" 2>&1 &
	children+=($!)
}

# RabbitMQ opens its ports before startup is complete, so check the log as well. Its logger drops lines during a
# burst of errors, but this line bypasses the logger.
ready() { listening "$amqp" && listening "$management" && grep -q 'completed with [0-9]* plugins' "$dir/log" 2>/dev/null; }

address() {
	echo "amqp://guest:guest@127.0.0.1:$amqp"
	echo "http://guest:guest@127.0.0.1:$management"
}

# environment sets sbin to the directory with RabbitMQ's scripts, and exports the node's settings.
environment() {
	if ! sbin=$(system_sbin); then
		sbin=$prefix/lib/rabbitmq/sbin
		export PATH=$prefix/bin:$PATH # for Erlang
	fi
	export HOME=$dir/home # location of the Erlang cookie shared with rabbitmqctl
	export ERL_EPMD_PORT=$epmd ERL_EPMD_ADDRESS=127.0.0.1
	export RABBITMQ_NODENAME=waybill-$amqp@localhost RABBITMQ_DIST_PORT=$distribution
	export RABBITMQ_MNESIA_BASE=$dir/mnesia RABBITMQ_LOG_BASE=$dir RABBITMQ_LOGS=-
	export RABBITMQ_PID_FILE=$dir/server.pid ERL_CRASH_DUMP=$dir/crash.dump
	export RABBITMQ_CONFIG_FILE=$dir/rabbitmq.conf RABBITMQ_ADVANCED_CONFIG_FILE=$dir/advanced.config
	export RABBITMQ_CONF_ENV_FILE=$dir/rabbitmq-env.conf RABBITMQ_ENABLED_PLUGINS_FILE=$dir/enabled_plugins
	export RABBITMQ_GENERATED_CONFIG_DIR=$dir/config RABBITMQ_PLUGINS_EXPAND_DIR=$dir/plugins
	# Use two schedulers and no busy-waiting, because tests share the machine.
	export RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}"
}

configuration() {
	cat <<CONF
listeners.tcp.1 = 127.0.0.1:$amqp
management.tcp.ip = 127.0.0.1
management.tcp.port = $management
log.console = true
log.file = false
vm_memory_high_watermark.absolute = 1GB
disk_free_limit.absolute = 50MB
collect_statistics_interval = 1000
${BROKER_CONFIG:-}
CONF
}

# advanced shortens two timers for tests: the consumer_timeout check (one minute by default), and the retry of a
# dead-lettered message whose target queue was still starting (three minutes by default). It also raises RabbitMQ 3's
# budget of file handles: every quorum queue reserves some, and some Erlang builds report a limit of 1,024 regardless of ulimit.
advanced() {
	echo '[{rabbit, [{channel_tick_interval, 1000}, {dead_letter_worker_publisher_confirm_timeout, 3000},
	  {file_handles_high_watermark, 65536}]}].'
}

main "$@"
