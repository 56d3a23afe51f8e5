#!/usr/bin/env bash
# changed.sh RESULTS SINCE is make test-changed. It runs the tests that the changes since a commit reach, uncommitted ones included:
#
#   - all tests of a package whose code or data has changed;
#   - the tests in the changed files, if a package has only such changes;
#   - the units of every other package that imports a changed one, and the checks of the sources;
#   - the clusters of test/core, if the programs have changed.
set -euo pipefail
cd "$(dirname "$0")/.."
results=$1 since=$2

# package_of FILE prints the nearest folder with Go files, which is the one that embeds or reads the file.
package_of() {
	local dir=$1
	while dir=$(dirname "$dir") && [ "$dir" != . ]; do
		if compgen -G "$dir/*.go" >/dev/null; then
			echo "quorate/$dir"
			return
		fi
	done
}

# Each line has a package, and all that it and its tests import.
imports=$(go list -f '{{.ImportPath}} {{join .Deps " "}} {{join .TestImports " "}} {{join .XTestImports " "}} ' ./...)
files=$(bin/report changed "$since")

declare -A patterns=() units=([quorate/test/imports]=1 [quorate/test/markdown]=1 [quorate/test/rules]=1 [quorate/test/sqlmap]=1)
while read -r file; do
	package=$(package_of "$file")
	if [[ -z $package || $file == *.md ]]; then
		continue
	elif ! grep -q "^$package " <<<"$imports"; then
		echo "NOT RUN the tests beside $file: they are of another module"
	elif [[ $file != *_test.go ]]; then
		patterns[$package]=.
		for importer in $(awk -v name=" $package " 'index($0, name) { print $1 }' <<<"$imports"); do
			units[$importer]=1
		done
	elif [ -e "$file" ]; then
		# A file without tests has helpers, which any test may use.
		names=$(sed -n 's/^func \(Test[[:alnum:]_]*\)(t .*/^\1$/p' "$file" | paste -sd'|')
		patterns[$package]+="${patterns[$package]:+|}${names:-.}"
	fi
done <<<"$files"
[[ " ${!units[*]} ${!patterns[*]}" != *" quorate/cmd/"* ]] || patterns[quorate/test/core]=.

status=0
QUORATE_TESTS=quick bin/report run "$results/units.json" go test -json -vet=off -short -count=1 "${!units[@]}" || status=1
for package in "${!patterns[@]}"; do
	bin/report run "$results/${package//\//-}.json" go test -json -vet=off -count=1 -timeout 2h -parallel 2 -run "${patterns[$package]}" "$package" || status=1
done
exit $status
