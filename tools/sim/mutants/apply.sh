#!/usr/bin/env bash
# Applies one bug at a time and counts the seeds that the simulator needs to detect it. Prints a Markdown table.
#
#   tools/task mutants                       test all patches
#   tools/task mutants 06 45-skip-the-seal   test the given patches, by number, name or path
#
# The header of each patch describes the bug (`# Breaks:`) and lists the oracles that should detect it (`# Objects:`).
# If the bug occurs only in certain simulations, the header also gives the pyralog-sim flags for them (`# Worlds:`).
# Patches are applied to a copy of the source tree, so the working tree is not modified. A failing seed counts only if
# it passes without the patch.
#
# --seeds N    give up after N seeds (default: 5000)
# --from SEED  start at this seed (default: 0)
# --threads N  run N simulations in parallel (default: one per core)
# --force-faults FAULT,...
#              inject exactly these faults in every simulation
# --debug      build without optimisation, which builds faster but runs slower
# --target DIR build in DIR (default: `mutants` in cargo's target directory)
#
# Requires bash, git, cargo and coreutils. Exit codes: 0 if every bug was detected by an oracle that its patch lists,
# 1 if a bug was not, 2 if a patch does not apply or a build fails.
set -euo pipefail

usage() {
    while IFS= read -r line && [[ $line == '#'* ]]; do
        [[ $line == '#!'* ]] || { line=${line#'#'} && printf '%s\n' "${line# }"; }
    done < "$0"
}
fail() { printf 'mutants: %s\n' "$*" >&2 && exit 2; }
say() { printf 'mutants: %s\n' "$*" >&2; }
number() { [[ $2 =~ ^[0-9]+$ ]] || fail "$1 requires a number, not \"$2\""; }

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../../.." && pwd)
seeds=5000 from=0 threads='' faults='' profile=release target=${CARGO_TARGET_DIR:-$root/target}/mutants
named=()
while (($#)); do
    case $1 in
        --seeds | --from | --threads | --target)
            (($# > 1)) || fail "$1 requires a value"
            [[ $1 == --target ]] || number "$1" "$2"
            printf -v "${1#--}" %s "$2"
            shift
            ;;
        --force-faults)
            (($# > 1)) || fail "$1 requires a value"
            faults=$2
            shift
            ;;
        --debug) profile=debug ;;
        --help | -h) usage && exit ;;
        -*) fail "unknown option $1: see --help" ;;
        *) named+=("$1") ;;
    esac
    shift
done

# Select the patches given as arguments, or else all patches in name order.
patches=()
if ((${#named[@]} == 0)); then
    patches=("$here"/*.patch)
fi
for name in "${named[@]}"; do
    name=${name##*/} name=${name%.patch}
    found=("$here/$name"*.patch)
    [[ -e ${found[0]} ]] || fail "no patch matches $name"
    patches+=("${found[@]}")
done

[[ $target == /* ]] || target=$PWD/$target
# The path is fixed so that cargo does not keep a separate build for every run.
work=$target/work
rm -rf "$work"
mkdir -p "$work/tree"
trap 'rm -rf "$work"' EXIT
export CARGO_TARGET_DIR=$target CARGO_BUILD_BUILD_DIR=$target
# The copy is not a git repository. Prevent git from using a repository in a parent directory.
export GIT_CEILING_DIRECTORIES=$work

# Copy all tracked files and all untracked files that are not ignored, so that later edits do not affect this run.
# The copies get new modification times. Otherwise cargo would reuse a patched build from an earlier run.
cd "$root"
while IFS= read -r -d '' file; do
    [[ ! -e $file ]] || printf '%s\0' "$file"
done < <(git ls-files -z --cached --others --exclude-standard) > "$work/files"
mapfile -d '' -t files < "$work/files"
cp --parents --preserve=mode -t "$work/tree" -- "${files[@]}"
cd "$work/tree"

stale=()
for patch in "${patches[@]}"; do
    git apply --check "$patch" 2> "$work/why" || { stale+=("${patch##*/}") && cat "$work/why" >&2; }
done
((${#stale[@]} == 0)) || fail "these patches do not apply to the current source tree and must be updated: ${stale[*]}"

# Builds the simulator from the copy and stores the binary at $1. $2 names the build in the error message.
build() {
    local flags=()
    # Use little optimisation, because for most bugs the build takes longer than the seed search.
    [[ $profile == debug ]] || {
        flags=(--release --config profile.release.lto=false --config profile.release.opt-level=1)
        flags+=(--config profile.release.codegen-units=16 --config profile.release.incremental=true)
    }
    cargo build --quiet "${flags[@]}" -p pyralog-sim --bin pyralog-sim 2> "$work/errors" || {
        cat "$work/errors" >&2
        fail "failed to build $2"
    }
    cp "$target/$profile/pyralog-sim" "$1"
}

# Sets `oracle` and `seed` from the failure with the lowest seed in the output file $1.
first_failure() {
    oracle='' seed=''
    local line
    while IFS= read -r line; do
        if [[ $line =~ ^seed\ ([0-9]+)\ fails:\ ([a-z_]+): ]] &&
            { [[ -z $seed ]] || ((BASH_REMATCH[1] < seed)); }; then
            seed=${BASH_REMATCH[1]} oracle=${BASH_REMATCH[2]}
        fi
    done < <(tr -d '\0' < "$1")
}

# Runs a seed search with the patched simulator. Sets `oracle`, `seed` and `tried`. `oracle` is empty if no seed failed.
hunt() {
    local next=$from last=$((from + seeds)) status
    while ((next < last)); do
        status=0
        "$work/mutant" "${worlds[@]}" --from "$next" --seeds $((last - next)) --failures 1 --no-shrink \
            ${threads:+--threads "$threads"} ${faults:+--force-faults "$faults"} > "$work/found" 2> "$work/errors" || status=$?
        first_failure "$work/found"
        tried=$((${seed:-$last - 1} - from + 1))
        if [[ -z $oracle ]]; then
            ((status == 0)) || { tail -n 5 "$work/errors" >&2 && oracle="the simulator exited with status $status"; }
            return
        fi
        # A seed that also fails without the patch does not show that the bug was detected.
        if "$work/unbroken" "${worlds[@]}" --seed "$seed" ${faults:+--force-faults "$faults"} --no-shrink > "$work/compared" 2>&1; then
            return
        fi
        say "seed $seed also fails without the patch and is skipped"
        next=$((seed + 1)) oracle=''
    done
}

# Prints the value of the header line "# $2: " in the patch $1.
about() {
    local line
    while IFS= read -r line && [[ $line == '#'* ]]; do
        [[ $line == "# $2: "* ]] && printf '%s' "${line#"# $2: "}" && return
    done < "$1"
    fail "${1##*/} has no header line \"# $2: \""
}

say "building the unpatched source tree"
build "$work/unbroken" "the unpatched source tree"
missed=0
printf '| bug | detected by oracle | seeds until detected | seconds |\n|---|---|---:|---:|\n'
for patch in "${patches[@]}"; do
    name=${patch##*/} name=${name%.patch}
    breaks=$(about "$patch" Breaks) objects=$(about "$patch" Objects) worlds=()
    if grep -q '^# Worlds: ' "$patch"; then
        read -ra worlds <<< "$(about "$patch" Worlds)"
    fi
    git apply "$patch"
    say "building $name"
    build "$work/mutant" "$name"
    git apply --reverse "$patch"
    started=$EPOCHREALTIME
    hunt
    taken=$(((${EPOCHREALTIME/[.,]/} - ${started/[.,]/}) / 100000))
    if [[ -z $oracle ]]; then
        oracle=none tried="more than $tried"
    fi
    if [[ " ${objects//,/ } " != *" $oracle "* ]]; then
        say "$name: expected one of the oracles $objects to detect the bug, but got: $oracle"
        missed=1
    fi
    printf '| `%s`: %s | %s | %s | %s |\n' "$name" "$breaks" "$oracle" "$tried" "$((taken / 10)).$((taken % 10))"
done
exit "$missed"
