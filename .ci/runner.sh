# shellcheck shell=bash
# Runs the functions of steps.sh, in the foreground or side by side, and keeps their output in target/ci.

logs=target/ci
rm -rf "$logs"
mkdir -p "$logs"

declare -A process_of_step=()
trap '[ ${#process_of_step[@]} = 0 ] || kill -- "${process_of_step[@]/#/-}" 2>/dev/null || true' EXIT

heading() { printf '\n== %02d:%02d %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "${*//_/ }"; }

run() {
  heading "$1"
  "$1" 2>&1 | tee "$logs/$1.log"
}

# Starts steps in the background. Each gets a process group, so that none of its processes outlives the run.
start() {
  local step
  heading "starting: $*"
  set -m
  for step; do
    "$step" </dev/null >"$logs/$step.log" 2>&1 &
    process_of_step[$step]=$!
  done
  set +m
}

# Starts a step when another one has ended, so that the number of running steps does not grow: start_after EARLIER STEP
start_after() {
  while kill -0 "${process_of_step[$1]}" 2>/dev/null; do sleep 1; done
  start "$2"
}

# Waits for steps and prints their output, that of failed steps last.
finish() {
  local step failed=()
  for step; do
    if wait "${process_of_step[$step]}"; then
      heading "passed: $step"
      cat "$logs/$step.log"
    else
      failed+=("$step")
    fi
    kill -- "-${process_of_step[$step]}" 2>/dev/null || true
    unset "process_of_step[$step]"
  done
  for step in "${failed[@]}"; do
    cat "$logs/$step.log"
    heading "failed: $step"
  done
  [ ${#failed[@]} = 0 ]
}

# Whether a command works. If not, prints that the calling step is skipped.
has() {
  "$@" >/dev/null 2>&1 && return
  echo "SKIPPED ${FUNCNAME[1]//_/ }: $1 is missing or too old"
  return 1
}

# Every suite prints a line that starts with SKIPPED for each check that it leaves out. With CI=true, only the machine's
# rights or speed excuse that, and a missing tool or package does not.
report_skipped_checks() {
  local skipped
  skipped=$(grep -ahE '^SKIPPED|\| skipped: ' "$logs"/*.log | sort -u || true)
  heading "skipped checks"
  echo "${skipped:-none}"
  if [ "${CI:-}" = true ] && grep -qE 'is missing|not installed|cannot be fetched' <<<"$skipped"; then
    heading "failed: with CI=true, no check may be skipped because a tool is missing"
    return 1
  fi
}
