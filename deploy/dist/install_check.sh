#!/usr/bin/env bash
# Installs the current commit with go install from a local git URL, runs its demo, and builds
# a module that imports every public package.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/dist/run.sh
module=$(go list -m) tag=v0.0.1
packages=$(go list -f '{{if and (ne .Name "main") .GoFiles}}{{.ImportPath}}{{end}}' ./... | grep -v /internal/)
go mod download
# The private module cache below has no toolchain, and cannot verify one.
PATH=$(go env GOROOT)/bin:$PATH
export GOTOOLCHAIN=local

git init -q --bare "$work/repo"
git -C "$work/repo" fetch -q --update-shallow "$PWD" HEAD:refs/tags/$tag
export GIT_ALLOW_PROTOCOL=file GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://$work/repo.insteadOf GIT_CONFIG_VALUE_0=https://$module
# A private module cache keeps the made-up tag out of the real one, which serves the dependencies.
GOPROXY=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
export GOPROXY GOMODCACHE=$work/modules GOBIN=$work/bin GOPRIVATE=$module GOSUMDB=off GOWORK=off

mkdir "$work/user"
cd "$work/user"
go install "$module/cmd/kvcluster@$tag" 2>"$work/go.log" || fail "go install"
"$GOBIN/kvcluster" version | grep "^kvcluster [0-9.]* $tag " || fail "the binary does not report $tag"
demo "$GOBIN/kvcluster"
echo "go install: the demo runs"

{ echo 'package user'; printf 'import _ "%s"\n' $packages; } >user.go
{ go mod init example.test/user && go get "$module@$tag" && go build -mod=mod . && CGO_ENABLED=0 go build "$module/router/client"; } 2>"$work/go.log" ||
	fail "building a dependent module"
echo "dependency: $(wc -w <<<"$packages") public packages build"
