# Shared code of the broker scripts. Each script sources this file, defines the following functions, and ends with
# main "$@":
#
#   install_server  installs the server
#   serve           starts the server in the background
#   ready           succeeds once the server is ready
#   address         prints the server's URLs
#   settings        prints help for the script's environment variables
set -euo pipefail

broker=$(basename "$0" .sh)
script_dir=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${XDG_CACHE_HOME:-$HOME/.cache}
# dir holds the server's configuration, logs and data.
dir=${BROKER_DIR:-$cache/waybill-brokers/$broker}

fail() {
	printf '%s: %s\n' "$broker" "$*" >&2
	exit 1
}

usage() {
	cat >&2 <<TEXT
usage: $0 COMMAND
  install   install the server if it is missing
  start     start the server in the background and wait until it is ready
  stop      stop the server
  kill      kill the server with SIGKILL
  address   print the server's URLs
  run       run in the foreground until SIGTERM, and print the URLs when ready
  hold      like run, but exit and delete the data when standard input closes
$(extra_usage)
BROKER_DIR sets the directory for the server's files ($dir).
$(settings)
TEXT
	exit 2
}

main() {
	case ${1:-} in
	install | start | stop | address | run | hold) "$1" ;;
	kill) crash ;;
	*) extra_command "$@" ;;
	esac
}

# A script overrides these functions to add commands.
extra_usage() { :; }
extra_command() { usage; }

# install runs install_server under a lock shared by all broker scripts.
install() {
	mkdir -p "$cache/waybill-tests"
	(
		flock 9
		install_server
	) 9>>"$cache/waybill-tests/lock"
}

# apt_install installs Debian packages without starting their services.
apt_install() {
	command -v apt-get >/dev/null || fail "missing packages: $* (automatic installation requires a Debian-based system)"
	[ "$(id -u)" = 0 ] || fail "missing packages: $* (install them, or run '$0 install' as root)"
	export DEBIAN_FRONTEND=noninteractive
	apt-get update -qq
	RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# maven runs Maven with the given arguments, and installs it and Java first if they are missing.
maven() {
	{ command -v java && command -v mvn; } >/dev/null || apt_install default-jre-headless maven
	mvn -B -q -Dstyle.color=never -s "$script_dir/settings.xml" "$@" >&2
}

start() {
	if ! alive run; then
		install
		mkdir -p "$dir"
		nohup "$0" run </dev/null >"$dir/output" 2>&1 &
		echo $! >"$dir/run.pid"
	fi
	await_ready alive run || {
		tail -n 20 "$dir/output" >&2
		fail "failed to start; see $dir/output for the full output"
	}
	address
}

stop() {
	signal TERM run
	await_exit
}

crash() {
	signal KILL server
	await_exit
}

# await_exit waits for the run process, which exits after the server. Without this wait, a subsequent start could
# mistake the exiting process for a running server.
await_exit() {
	while alive run; do sleep 0.1; done
}

# hold is like run, but exits when standard input closes. This stops the server however the parent process exits.
hold() {
	exec 8<&0 </dev/null
	trap 'signal KILL server; delete_data=yes; exit 0' USR1
	(
		while read -r <&8; do :; done
		kill -s USR1 $$
	) &
	children+=($!)
	run
}

# run starts the server and waits for it to exit.
run() {
	install
	mkdir -p "$dir"
	echo $$ >"$dir/run.pid"
	trap cleanup EXIT
	trap 'exit 0' TERM INT
	serve
	await_ready kill -0 "${children[-1]}" || fail "server did not become ready"
	address
	wait "${children[-1]}" || true
}

children=() # process ids in start order; the server is last
delete_data= # if set, delete the data on exit

cleanup() {
	local i
	for ((i = ${#children[@]} - 1; i >= 0; i--)); do
		kill "${children[i]}" 2>/dev/null && wait "${children[i]}" || true
	done
	rm -f "$dir/run.pid" "$dir/server.pid" # the process ids may be reused
	[ -z "$delete_data" ] || rm -rf "$dir"
}

# alive reports whether the process in the named pid file exists: "run" for this script, "server" for the broker.
alive() { kill -0 "$(cat "$dir/$1.pid" 2>/dev/null || echo none)" 2>/dev/null; }

# signal sends a signal to the process in the named pid file. It succeeds even if the process has exited.
signal() { kill -s "$1" "$(cat "$dir/$2.pid" 2>/dev/null)" 2>/dev/null || true; }

# await_ready waits up to five minutes for the server to become ready. It fails early if the given liveness command
# fails.
await_ready() {
	local polls
	for ((polls = 0; polls < 3000; polls++)); do
		if ready; then return 0; fi
		"$@" 2>/dev/null || return 1
		sleep 0.1
	done
	return 1
}

# listening reports whether a loopback port accepts connections.
listening() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
