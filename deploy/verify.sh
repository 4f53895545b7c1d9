#!/usr/bin/env bash
# Checks that change nothing. Every failure says which command mends it.
set -uo pipefail
bad=0
unformatted=$(gofmt -l $(git ls-files '*.go'))
if [ -n "$unformatted" ]; then
	printf 'gofmt would change these (make fix):\n%s\n' "$unformatted" >&2
	bad=1
fi
# The tag adds the tests that only a make target can run.
go vet -tags ondemand -cgocall=false ./... || bad=1
# With -trimpath, cached cgo output names the checkout that first built it, and cgocall fails if that is gone.
git grep -lz '^import "C"' -- '*.go' | GOFLAGS='' xargs -0rn1 go vet -cgocall || bad=1
go mod tidy -diff >/dev/null || { echo "go.mod is not tidy (go mod tidy)" >&2; bad=1; }

# A missing linter is tolerated only outside CI, so that offline work stays possible.
unavailable() {
	echo "cannot install $1, so its checks did not run; check access to the package registry" >&2
	[ -z "${KVCLUSTER_CI:-}" ] || bad=1
}
if GOBIN=$PWD/bin go install honnef.co/go/tools/cmd/staticcheck@v0.8.2; then
	bin/staticcheck -tags ondemand ./... || bad=1
else
	unavailable staticcheck
fi
deploy/apidiff.sh || bad=1

# chaos/conformance predates the Python checks. The dot hides the environment from ./...
mapfile -t python < <(git ls-files '*.py' ':!chaos/conformance')
venv=bin/.lint
if [ ${#python[@]} -gt 0 ]; then
	if { [ -x $venv/bin/pip ] || { deploy/setup.sh python && python3 -m venv $venv; }; } &&
		$venv/bin/pip install -q --disable-pip-version-check ruff==0.17.8 mypy==2.5.0; then
		$venv/bin/ruff check -q --no-cache "${python[@]}" || bad=1
		printf '%s\n' "${python[@]}" | sed -E '/(^|\/)test_|_test\.py$/d' |
			xargs -r $venv/bin/mypy --cache-dir $venv/cache --disallow-untyped-defs --ignore-missing-imports || bad=1
	else
		unavailable "ruff and mypy"
	fi
fi
for script in deploy/*.sh deploy/dist/*.sh deploy/machine/*.sh .ci/run; do
	bash -n "$script" || bad=1
done
exit $bad
