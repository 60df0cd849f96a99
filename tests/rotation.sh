# shellcheck shell=bash disable=SC2154
# Selects what a run leaves out of tests/rotation. tests/run sources this file, and sets $rotation to the number of the
# group that runs, or to "all".

ROTATION_GROUPS=(1 2 3)
# A test with one of these words in its name guards data, and runs for every commit.
DATA_WORDS='volume|back(ed_|s_)?up|restor|snapshot|[_:]mov(e|ing)|project|released|upgrade|raft|purge|data'

rotation_of_commit() {
    local commit
    commit=$(git rev-parse HEAD) || return
    echo "${ROTATION_GROUPS[0x${commit:0:7} % ${#ROTATION_GROUPS[@]}]}"
}

# Prints the steps and modules of the groups that do not run, one on each line.
rotated_out() {
    [ "$rotation" = all ] || awk -v group="$rotation" '/^[0-9]/ && $1 != group { for (i = 2; i <= NF; i++) print $i }' tests/rotation
}

# Prints nextest's filterset for the system tests that do not run.
rotated_out_filter() {
    local modules
    modules=$(rotated_out | grep :: | paste -sd '|')
    if [ -z "$modules" ]; then
        echo "none()"
    else
        echo "(package(roster-tests) & test(/^($modules)/) & not test(/$DATA_WORDS/))"
    fi
}

report_rotation() {
    [ "$rotation" != all ] || return 0
    echo "This was group $rotation of tests/rotation. Left out, except for tests that guard data:"
    rotated_out | paste -sd ' ' | fold --spaces --width 116 | sed 's/^/    /'
    echo "To run these too: sudo .ci/run --rotation all"
}
