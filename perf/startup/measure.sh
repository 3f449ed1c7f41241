#!/usr/bin/env bash
# Measures how long one core takes to start and to stop with many idle partitions, each of which has a few records.
#   perf/startup/measure.sh [PROGRAM [THOUSANDS OF PARTITIONS]]
set -euo pipefail
cd "$(dirname "$0")/../.."

program=${1:-target/release/pyralog}
logs=${2:-5}
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$folder"' EXIT
mkfifo "$folder/ready"

ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }

# Starts the server, and sets `address` when it is ready.
serve() {
    "$program" serve --json --data-dir "$folder/data" --shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off \
        --redis off > "$folder/ready" 2> /dev/null &
    address=$(head -n 1 "$folder/ready" | sed -E 's/.*"listen":"([^"]*)".*/\1/')
    [ -n "$address" ]
}

serve
for log in $(seq "$logs"); do
    "$program" log create "idle-$log" --partitions 1000 --server "$address" --timeout 5m > /dev/null
    seq -f '%g=value' 10000 | "$program" produce "idle-$log" --key-separator = --quiet --server "$address" --timeout 5m
done
kill $!
wait $!

for _ in 1 2 3; do
    began=$(ms)
    serve
    ready=$(ms)
    kill $!
    wait $!
    echo "$((logs * 1000)) partitions: start $((ready - began)) ms, stop $(($(ms) - ready)) ms"
done
