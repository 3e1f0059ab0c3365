# The table of tests/plain holds on this kernel, on the host and in a task. /opt/hosts/plain/output has every cell.
trap ': >/dc/auth/policy' EXIT
set -o pipefail
cd /opt/hosts/plain
# An emulator runs about five cells a second. The default is every system call, and every tool on a few kinds.
some='/sys-|host/read/(row|unsized|stream)/|task/read/(clone|log|output)/|host/follow/(row|stream)/'
some+='|task/follow/(log|queue)/|(host/write/ctl|task/write/document)/.*/(good|bad-bare)$'
cells=$(<cells)
./plain -v -timeout 2m -run "${cells:-$some}" 2>&1 | tee output | grep -vE '^(ok|listed) '
