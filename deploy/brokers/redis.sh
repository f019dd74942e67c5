#!/usr/bin/env bash
# Runs Redis locally without Docker, on a dedicated loopback port and with persistence disabled.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

port=${REDIS_PORT:-25699}

settings() { echo "REDIS_PORT sets the port ($port). BROKER_CONFIG adds lines to redis.conf."; }
extra_usage() { echo "  cli ...   run redis-cli against this server"; }
extra_command() {
	[ "${1:-}" = cli ] || usage
	exec redis-cli -p "$port" "${@:2}"
}

install_server() { command -v redis-server >/dev/null || apt_install redis-server; }

serve() {
	rm -f "$dir/log"
	printf '%s\n' "${BROKER_CONFIG:-}" >"$dir/redis.conf"
	redis-server "$dir/redis.conf" --port "$port" --bind 127.0.0.1 --dir "$dir" --save '' --appendonly no >>"$dir/log" 2>&1 &
	children+=($!)
	echo $! >"$dir/server.pid"
}

ready() { listening "$port"; }

address() { echo "redis://127.0.0.1:$port"; }

main "$@"
