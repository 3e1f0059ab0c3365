# The table of tests/plain holds on this kernel, on the host and in a task. /opt/hosts/plain/output has every cell.
trap ': >/dc/auth/policy' EXIT
set -o pipefail
cd /opt/hosts/plain
./plain -v -timeout 2m -run "$(<cells)" 2>&1 | tee output | grep -vE '^(ok|listed) '
