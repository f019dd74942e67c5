#!/usr/bin/env bash
# Usage: test/make/check-types.sh TSC NODE_MODULES
#
# Checks the types of all TypeScript code and of the console. It works on a copy of the sources, because tsc finds
# packages only in a directory above them, and cannot exempt a file that a checked file imports.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

tsc=$1 modules=$2
console=services/gateway/internal/console
copy=$(mktemp -d)
trap 'rm -r "$copy"' EXIT

git ls-files --cached --others --exclude-standard '*.ts' '*.[cm]ts' '*tsconfig.json' sdk/typescript/package.json "$console/*.js" |
	while read -r file; do [[ ! -e $file ]] || echo "$file"; done | tar -cf - -T - | tar -xf - -C "$copy"
ln -s "$modules" "$copy/node_modules"
echo '{"type": "module"}' >"$copy/package.json"

# A file of the console that biome.jsonc exempts is also exempt from the type check.
sed -n "s|^ *\"!\($console/.*\.js\)\",*$|\1|p" biome.jsonc | while read -r file; do
	{ echo '// @ts-nocheck' && cat "$file"; } >"$copy/$file"
done

cd "$copy"
status=0
for project in test/make "$console"; do
	"$tsc" --project "$project" || status=1
done
exit "$status"
