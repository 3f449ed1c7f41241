#!/usr/bin/env bash
# The processor time of one node and of three with a replica each, for the same records at the same rate. Needs target/release/pyralog or another
# program, and `perf` to tell how much of it the cipher takes.
#   perf/replicas/measure.sh [PROGRAM [RECORDS A SECOND]]
set -euo pipefail
cd "$(dirname "$0")/../.."

program=${1:-target/release/pyralog}
rate=${2:-80k}
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$folder"' EXIT

# Starts the node of this name, and sets `address`.
serve() {
    mkfifo "$folder/ready"
    "$program" serve --json --data-dir "$folder/$1" --shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off \
        --set cluster.listen=127.0.0.1:0 --set server.pin=false --set server.spin=0s > "$folder/ready" 2> /dev/null &
    address=$(head -n 1 "$folder/ready" | sed -E 's/.*"listen":"([^"]*)".*/\1/')
    rm "$folder/ready"
}

# Clock ticks that the nodes have used.
ticks() { jobs -pr | while read -r node; do cat "/proc/$node/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }

# Writes for ten seconds. Prints the ticks for it, and the cipher's share of them in percent.
measure() {
    local before nodes
    before=$(ticks) nodes=$(jobs -pr | paste -s -d ,)
    perf record --quiet --freq 500 --output "$folder/perf" --pid "$nodes" -- \
        "$program" bench run ingest-1k-synced --address "$address" -a "constant:$rate" --warm-up 0s -m 10s --measure-bytes 0B \
            --out "$folder/results" 2>&1 | grep ^ingest-1k-synced\  >&2 || true # its verdict on latencies does not matter
    echo $(($(ticks) - before)) "$(perf report --input "$folder/perf" --stdio --sort symbol 2> /dev/null |
        awk '/aes|gcm|chacha|poly1305/ { share += $1 } END { print share + 0 }')"
}

serve alone
measure > "$folder/one"
jobs -pr | xargs kill
wait

"$program" cluster init --data-dir "$folder/1" > /dev/null 2>&1
token=$("$program" cluster token --json --data-dir "$folder/1" | cut -d \" -f 4)
serve 1
for node in 2 3; do
    "$program" cluster join --server "$address" --token "$token" --data-dir "$folder/$node" > /dev/null
    serve "$node"
done
measure > "$folder/three"
cat "$folder/one" "$folder/three" | xargs | awk '{
    printf "one node %.2f s, three nodes %.2f s: %.1f times, without the cipher %.1f times\n", $1 / 100, $3 / 100, $3 / $1, $3 * (1 - $4 / 100) / $1 }'
