# This workflow has been checked with actionlint, but has never run.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - name: Compare the tag with the version
        run: |
          version=${GITHUB_REF_NAME#v}
          if ! grep -qxF "var version = \"$version\"" cmd/kvcluster/version.go; then
            echo "cmd/kvcluster/version.go does not have version $version; correct it or the tag" >&2
            exit 1
          fi
          echo "VERSION=$version" >>"$GITHUB_ENV"
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}:$version" >>"$GITHUB_ENV"
      - name: Build the image, and run the smoke test in it
        run: make test-image IMAGE="$IMAGE"
      - name: Package the chart
        run: deploy/dist/chart.sh "$IMAGE" bin/chart
      # Debian 12 sets the oldest glibc that the binaries accept. This step leaves files of root, so it is the last to write.
      - name: Build and check the archives and packages
        run: |
          docker run --rm --volume "$PWD:/src" --workdir /src "golang:$(sed -n 's/^toolchain go//p' go.mod)-bookworm" \
            sh -c 'git config --global safe.directory /src && make dist MAX_GLIBC=2.35'
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          bin/helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE"
          bin/helm push "bin/chart/kvcluster-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
          gh release create "$GITHUB_REF_NAME" bin/dist/* --verify-tag --title "$VERSION" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
