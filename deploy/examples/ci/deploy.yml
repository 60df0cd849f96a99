name: Deploy
on:
  push:
    branches: [main]
concurrency: deploy
permissions: {contents: read}
jobs:
  deploy:
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v4
      - env:
          CREDENTIALS: ${{ secrets.ROSTER_CREDENTIALS }}
        run: |
          file=$(mktemp)
          trap 'rm -f "$file"' EXIT
          printenv CREDENTIALS > "$file"
          rctl --credentials "$file" apply --prune compose.yaml
