# Runs before the commands of each page.
set -e
trap 'echo "the block at line $BLOCK failed: $BASH_COMMAND" >&2' ERR
trap '{ kill -9 $(jobs -p) || true; wait; } 2>/dev/null' EXIT

# expect now|soon EXPECTED PATTERN COMMAND
expect() {
    local output deadline=$((SECONDS + CHECK_RETRY_TIMEOUT_S))
    until output=$(eval "$4") && [[ $output =~ $3 ]]; do
        if [[ $1 == now ]] || ((SECONDS >= deadline)); then
            printf 'the block at line %s failed: %s\nexpected: %s\ngot: %s\n' "$BLOCK" "$4" "$2" "$output" >&2
            exit 1
        fi
        sleep 0.1
    done
}
