name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # This job is first, because it fails within seconds if the tag is not the version of the code.
  notes:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Write the release's notes, and package the chart
        run: |
          deploy/release-files "${GITHUB_REF_NAME#v}" "ghcr.io/${GITHUB_REPOSITORY,,}" \
            "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-chart
          path: target/package/

  tests:
    needs: notes
    uses: ./.github/workflows/ci.yml

  packages:
    needs: notes
    strategy:
      matrix:
        # deploy/package links against an older glibc than the runner has.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: deploy/package
      - run: tests/e2e/package/smoke target/package/*.tar.gz target/package/*.whl "${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/package/

  # Each architecture builds its image from its archive, without an emulator.
  images:
    needs: [tests, packages]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/package
      - name: Build, run and push the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}-$(dpkg --print-architecture)"
          mkdir target/archive
          tar -xzf target/package/*.tar.gz --strip-components=1 -C target/archive
          docker build --file deploy/Dockerfile --build-context archive=target/archive --tag "$image" .
          docker run --rm "$image" --version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker push "$image"

  publish:
    needs: [notes, packages, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - name: Give both images one tag
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Create a draft with the archives, the wheels and the chart
        run: |
          cat ./*.sha256 > SHA256SUMS
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --notes-file notes.md \
            ./*.tar.gz ./*.whl ./*.tgz SHA256SUMS

  # No job for Linux waits for this one, so the draft appears even if it fails.
  packages-macos:
    needs: notes
    runs-on: macos-15
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: deploy/package
      - run: tests/e2e/package/smoke target/package/*.tar.gz target/package/*.whl "${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/package/

  publish-macos:
    needs: [publish, packages-macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: "{packages-*,macos}"
          merge-multiple: true
      - name: Add the archive and the wheel to the draft
        run: |
          cat ./*.sha256 > SHA256SUMS
          sha256sum --check SHA256SUMS
          gh release upload "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --clobber \
            ./*-apple-darwin.tar.gz ./*-macosx_*.whl SHA256SUMS
