#!/usr/bin/env bash
# Measures whether an account over its quota slows another one. The account `steady` appends at a fixed rate three times: alone,
# beside the account `greedy` without a quota, and beside `greedy` with one.
#   perf/quota/measure.sh [PROGRAM [DURATION]]
set -euo pipefail
cd "$(dirname "$0")/../.."

program=${1:-target/release/pyralog}
measure=${2:-10s}
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$folder"' EXIT

mkfifo "$folder/ready"
"$program" serve --json --data-dir "$folder/data" --shards 1 --log-level error --listen 127.0.0.1:0 --http off --kafka off --redis off \
    > "$folder/ready" 2> /dev/null &
server=$!
address=$(head -n 1 "$folder/ready" | sed -E 's/.*"listen":"([^"]*)".*/\1/')
password=$(head -c 18 /dev/urandom | base64)
export HOME=$folder XDG_CONFIG_HOME=$folder PYRALOG__CLIENT__SERVERS=$address
for user in root "steady admin:log:*" "greedy admin:log:*"; do
    read -r -a words <<< "$user"
    "$program" user add "${words[@]}" --password-stdin <<< "$password" > /dev/null 2>&1
done

# Runs a scenario as a user, and prints its row. The latencies are shown even if the generator was late.
bench() {
    PYRALOG_PASSWORD=$password "$program" bench run --name "$2" --user "$1" --address "$address" --server-pid "$server" \
        --warm-up 2s --measure "$measure" --linger 0s --out "$folder/$2" "${@:3}" 2> /dev/null | grep -E "^$2 " || true
}
steady() { bench steady "steady-$1" --arrivals poisson:2k; }
both() {
    bench greedy "greedy-$1" --arrivals closed:2 --producers 8 --per-arrival 100 > "$folder/greedy" &
    steady "beside-$1"
    wait $!
    cat "$folder/greedy"
}

echo "columns: scenario, records/s, bytes/s, p50, p99, p99.9, max, server CPU, memory"
steady alone
both unlimited
"$program" user limit greedy --bytes 5MiB > /dev/null
both limited
