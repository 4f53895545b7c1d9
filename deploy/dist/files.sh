#!/usr/bin/env bash
# Copies the files that the manual's commands read to DIRECTORY/deploy, where they have the same paths as in a checkout.
# The archive, the Debian package and the image all use it.
#
# usage: files.sh DIRECTORY
set -euo pipefail
to=$(realpath -m "${1:?usage: files.sh DIRECTORY}")
cd "$(dirname "$0")/../.."
umask 022
mkdir -p "$to"
cp -RL --parents --no-preserve=mode -t "$to" \
	deploy/{engines,helm,envoy.yaml,llmd/picker.yaml} \
	deploy/{prometheus.yml,alerts.yml,grafana.json} \
	deploy/{kvcluster.service,kvcluster@.service,kvcluster.socket,node.env}
