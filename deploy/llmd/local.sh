#!/usr/bin/env bash
# Runs llm-d's picker with the kvcluster plugin behind Envoy, without Kubernetes, until it is interrupted.
# The picker's endpoints are the workers of MODEL that have a serving_url. The first of them tokenizes.
#
# usage: local.sh PICKER ENVOY [NODE [MODEL]]
set -euo pipefail
picker=${1:?usage: local.sh PICKER ENVOY [NODE [MODEL]]} envoy=$2 node=${3:-127.0.0.1:8090} model=${4:-chat}
engines=$(curl -fsS -m 10 -G "http://$node/workers" --data-urlencode "model_name=$model" | grep -o '"serving_url":"http://[^"/]*' | sed 's|.*//||' | sort -u) || {
	echo "no worker of model $model at $node has a serving_url; start the demo with make run, or register your engines" >&2
	exit 1
}
work=$(mktemp -d) count=0
trap 'kill $(jobs -p) 2>/dev/null; rm -r "$work"' EXIT
{
	echo endpoints:
	for engine in $engines; do
		echo "- {name: engine-$((++count)), address: '${engine%:*}', port: '${engine##*:}'}"
	done
} >"$work/endpoints.yaml"
cat >"$work/picker.yaml" <<END
apiVersion: llm-d.ai/v1
kind: EndpointPickerConfig
plugins:
- {type: file-discovery, parameters: {path: $work/endpoints.yaml}}
- {type: token-producer, parameters: {modelName: '$model', vllm: {url: 'http://${engines%%$'\n'*}'}}}
- {type: kvcluster, parameters: {server: '$node'}}
- {type: prefix-cache-scorer, parameters: {prefixMatchInfoProducerName: kvcluster}}
- type: queue-scorer
- type: max-score-picker
schedulingProfiles:
- name: default
  plugins: [{pluginRef: prefix-cache-scorer, weight: 2}, {pluginRef: queue-scorer}, {pluginRef: max-score-picker}]
dataLayer:
  discovery: {endpoints: {pluginRef: file-discovery}}
END
"$picker" --config-file="$work/picker.yaml" --pool-name=local --metrics-endpoint-auth=false --enable-pprof=false --tracing=false --v=0 &
"$envoy" -c "$(dirname "$0")/../envoy.yaml" --concurrency 1 --disable-hot-restart --log-level error &
echo "gateway at http://127.0.0.1:8080, picker metrics at http://127.0.0.1:9090/metrics"
wait -n
