#!/bin/sh
# Usage: deploy/notices.sh DIRECTORY OUTPUT
#
# Writes the third-party notices of the Go program in DIRECTORY to the file OUTPUT. Run it with the environment of the
# build, because GOOS, GOARCH, CGO_ENABLED and GOWORK select the linked packages. It fails if a module has no license.
# The Dockerfile runs it with BusyBox.
set -eu
program=${1:?missing directory} output=${2:?missing output file}
supplements=$(dirname "$0")/notices
export LC_ALL=C

# list_files DIRECTORY NAMES lists the files whose name, apart from a suffix, matches the regular expression NAMES.
list_files() {
	find "$1/" -maxdepth 1 -type f -size +0 ! -name '*.go' | grep -iE "/($2)([-._][^/]*)?\$" | sort
}

print_file() {
	printf '\n======== %s ========\n\n' "$1"
	cat "$2"
}

# print_directory MODULE ROOT SUBDIRECTORY prints the legal texts of one directory of a module.
print_directory() {
	licenses='(un)?licen[cs]e|copying'
	if [ -z "$3" ] && [ -z "$(list_files "$2" "$licenses")" ]; then
		echo "$1 has no license file in $2, so it cannot be distributed: remove or replace the dependency" >&2
		exit 1
	fi
	list_files "$2$3" "$licenses|copyright|notice|patents" | while read -r file; do
		print_file "$1$3/${file##*/}" "$file"
	done
}

packages=$(go list -C "$program" -deps -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}}|{{.Dir}}|{{$.Dir}}{{end}}{{end}}')
{
	cat "$supplements/preface.txt"
	print_directory "std@$(go env -C "$program" GOVERSION)" "$(go env -C "$program" GOROOT)" ""
	# Any directory from a package up to its module's root can have its own license.
	echo "$packages" | awk -F '|' 'NF && !/^github.com\/waybill-mq\// {
		dir = substr($3, length($2) + 1)
		do print $1 "|" $2 "|" dir; while (sub(/\/[^\/]*$/, "", dir))
	}' | sort -u | while IFS='|' read -r module root dir; do
		print_directory "$module" "$root" "$dir"
		# A supplement covers embedded files whose notices the module omits.
		supplement=$supplements/$(echo "${module%@*}" | tr / _).txt
		if [ -z "$dir" ] && [ -f "$supplement" ]; then
			if ! grep -qF "$module " "$supplement"; then
				echo "$supplement does not name $module: update it for the files that this version embeds" >&2
				exit 1
			fi
			print_file "$module (embedded files)" "$supplement"
		fi
	done
} >"$output"
