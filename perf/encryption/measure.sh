#!/usr/bin/env bash
# What encryption at rest costs: the same synced writes, and reads from files, on two servers with one core that take turns. One
# encrypts every log. Prints the medians of the rounds and their ratios. Needs python3.
#   perf/encryption/measure.sh [PROGRAM [ROUNDS [SECONDS]]]
set -euo pipefail

program=${1:-target/release/pyralog}
rounds=${2:-3}
seconds=${3:-3}
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$folder"' EXIT

mkdir "$folder/keys"
head -c 32 /dev/urandom | base64 > "$folder/keys/master"
declare -A address server

# Starts a server under a name.
serve() {
    mkfifo "$folder/ready-$1"
    "$program" serve --json --data-dir "$folder/data-$1" --shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off \
        --set server.spin=0s "${@:2}" > "$folder/ready-$1" &
    server[$1]=$!
    address[$1]=$(head -n 1 "$folder/ready-$1" | sed -E 's/.*"listen":"([^"]*)".*/\1/')
}

serve plain
serve encrypted --set "encryption.keys=$folder/keys" --set encryption.default=master

for round in $(seq "$rounds"); do
    for work in write:ingest-1k-synced read:catch-up; do
        for name in plain encrypted; do
            "$program" bench run "${work#*:}" --address "${address[$name]}" --server-pid "${server[$name]}" --fill 1GiB --warm-up 1s \
                --measure "${seconds}s" --measure-bytes 0B --out "$folder/${work%:*}-$name-$round" > /dev/null 2> "$folder/errors" ||
                { cat "$folder/errors" >&2; exit 1; }
        done
    done
done

python3 "$(dirname "$0")/compare.py" "$folder" encrypted
