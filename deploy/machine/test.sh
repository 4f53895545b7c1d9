#!/usr/bin/env bash
# The tests inside the machine of run.sh.
. "$(dirname "$0")/common.sh"
cd /src
deploy/machine/image.sh
deploy/machine/unit.sh
deploy/machine/kubernetes.sh
e2e.test -test.run '^TestUnderKubelet$' -test.v -test.timeout 1h -kubelet.chart deploy/helm -kubelet.host 10.77.0.1
