#!/usr/bin/env bash
# Packages the chart with a published image as its default.
#
# usage: chart.sh REPOSITORY:TAG DIRECTORY
set -euo pipefail
if [ $# != 2 ] || ! [[ $1 =~ ^([a-z0-9._:/-]+):([A-Za-z0-9._-]+)$ ]]; then
	echo "usage: chart.sh REPOSITORY:TAG DIRECTORY" >&2
	exit 2
fi
repository=${BASH_REMATCH[1]} tag=${BASH_REMATCH[2]} out=$(realpath -m "$2")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

deploy/helm.sh
cp -r deploy/helm "$work/chart"
sed -i -e '/^# No image is published/d' \
	-e "/^image:/,/^[a-z]/ s|repository: \"\"|repository: \"$repository\"|" \
	-e "/^image:/,/^[a-z]/ s|tag: \"\"|tag: \"$tag\"|" "$work/chart/values.yaml"
bin/helm package "$work/chart" --destination "$out"
