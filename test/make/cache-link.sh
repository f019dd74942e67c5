#!/bin/sh
# Usage: go test -toolexec cache-link.sh
#
# The go command caches compiled packages, but it links every test binary again on each run. This wrapper keeps the
# latest binary of each package, with and without the race detector, and reuses it while its build ID, a hash of all
# linker inputs, is unchanged. It never caches test results. The cache directory can be deleted at any time.

[ "${1##*/}" = link ] || exec "$@"

id='' output='' previous='' variant=''
for argument; do
	case $argument in
	-buildid=*) id=${argument#-buildid=} ;;
	-race) variant=.race ;;
	esac
	[ "$previous" = -o ] && output=$argument
	previous=$argument
done
[ -n "$id" ] && [ -n "$output" ] && [ -n "$TOOLEXEC_IMPORTPATH" ] || exec "$@"

dir=${XDG_CACHE_HOME:-$HOME/.cache}/waybill-test-binaries/$TOOLEXEC_IMPORTPATH$variant
cached=$dir/id-${id%%/*}
# The binaries add up to gigabytes, so they are copied only between file systems.
share() { ln "$1" "$2" || cp "$1" "$2"; } 2>/dev/null
share "$cached" "$output" && exit

"$@" || exit
# The rename hides a partial copy from concurrent runs. A cache that cannot be written is not an error.
{ mkdir -p "$dir" && rm -f "$dir"/id-* && share "$output" "$cached.$$" && mv "$cached.$$" "$cached"; } 2>/dev/null || true
