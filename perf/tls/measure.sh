#!/usr/bin/env bash
# What TLS costs: the same writes and reads in plain text and encrypted, in turn, against one server with one core. Logs are in
# memory, so that no disk hides the cipher. Prints the medians of the rounds and their ratios. Needs python3.
#   perf/tls/measure.sh [PROGRAM [ROUNDS [SECONDS]]]
set -euo pipefail

program=${1:-target/release/pyralog}
rounds=${2:-3}
seconds=${3:-5}
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$folder"' EXIT

"$program" tls init --data-dir "$folder/data" > /dev/null 2>&1
mkfifo "$folder/ready"
"$program" serve --json --data-dir "$folder/data" --shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off \
    --set server.spin=0s > "$folder/ready" &
server=$!
address=$(head -n 1 "$folder/ready" | sed -E 's/.*"listen":"([^"]*)".*/\1/')

# Runs a scenario, and keeps its result under a name.
measure() {
    "$program" bench run "${@:2}" --address "$address" --server-pid "$server" --storage memory --memory-bytes 512MiB --fill 256MiB \
        --warm-up 1s --measure "${seconds}s" --measure-bytes 0B --out "$folder/$1" > /dev/null 2> "$folder/errors" ||
        { cat "$folder/errors" >&2; exit 1; }
}

for round in $(seq "$rounds"); do
    for work in write:ingest-1k-memory read:catch-up-memory; do
        measure "${work%:*}-plain-$round" "${work#*:}"
        measure "${work%:*}-tls-$round" "${work#*:}" --ca "$folder/data/tls/ca.pem"
    done
done

python3 "$(dirname "$0")/compare.py" "$folder" tls
