#!/usr/bin/env bash
# Runs Redis locally without Docker, on a dedicated loopback port and with persistence disabled.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

port=${REDIS_PORT:-25699}
major=${WAYBILL_REDIS:-8}
case $major in
8) version=8.8.0 ;;
7) version=7.0.15 ;;
*) fail "WAYBILL_REDIS is \"$major\"; set it to 7 or 8" ;;
esac
prefix=$cache/waybill-tests/redis-$version

settings() {
	echo "REDIS_PORT sets the port ($port). BROKER_CONFIG adds lines to redis.conf.
WAYBILL_REDIS selects the major version, 7 or 8 ($major)."
}
extra_usage() { echo "  cli ...   run redis-cli against this server"; }
extra_command() {
	[ "${1:-}" = cli ] || usage
	exec "$(programs)/redis-cli" -p "$port" "${@:2}"
}

# programs prints the directory with a Redis of the selected major version. It looks in PATH, and then in the cache.
programs() {
	local server
	for server in $(type -aP redis-server); do
		if [[ $("$server" --version) == *" v=$major."* ]]; then
			echo "${server%/*}"
			return
		fi
	done
	[ -e "$prefix/complete" ] && echo "$prefix/bin"
}

# install_server installs Redis 7 from Debian's packages and Redis 8 from conda-forge. The latter cannot be moved into
# place, so a file marks it as complete.
install_server() {
	if programs >/dev/null; then return; fi
	if [ "$major" = 7 ]; then
		apt_install redis-server
	elif command -v micromamba >/dev/null; then
		rm -rf "$prefix"
		micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "redis-server=$version" >&2
		touch "$prefix/complete"
	fi
	programs >/dev/null || fail "Redis $major.x is not installed; put its redis-server in PATH, or put micromamba in PATH" \
		"so that this script can install Redis 8, or set WAYBILL_REDIS to an installed major version (7 or 8)"
}

serve() {
	rm -f "$dir/log"
	printf '%s\n' 'save ""' 'appendonly no' "${BROKER_CONFIG:-}" >"$dir/redis.conf"
	"$(programs)/redis-server" "$dir/redis.conf" --port "$port" --bind 127.0.0.1 --dir "$dir" >>"$dir/log" 2>&1 &
	children+=($!)
	echo $! >"$dir/server.pid"
}

ready() { listening "$port"; }

address() { echo "redis://127.0.0.1:$port"; }

main "$@"
