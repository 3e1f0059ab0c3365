package script

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

// beforeTheDrill builds a cluster in mode enforce with a service behind the ingress and a user, backs it up, and
// deletes its directories. Only what the page says to keep remains, and the clients' trust in the two old keys.
const beforeTheDrill = `unset BASH_ENV; cd; DC1=$DC_MOUNT; . ssh.sh; . ingress.sh
(
	set -eo pipefail
	echo AGE-SECRET-KEY-1HCJH5KL5KA94M05F89NMWU39HXR3WP8HK0AQLVRANSA635L7PVVQ5RQRDH > key.txt
	echo age1yxx5qrxf4q84lctwjj33z3l52r7fhvd3870tr9eqyhc8usf20dxsmyqzvu > recipients.txt
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
		-addext subjectAltName=DNS:shop.example -keyout shop.key -out shop.pem
	employee ada; enforce; gateway
	ssh -n ada@n1 'echo written before the backup > note; setsid -f sleep 1000 > /dev/null 2>&1'
	cat shop.key shop.pem > $DC1/auth/secrets/shop-tls
	echo Welcome to the shop > $DC1/data/index.html
	SERVER='busybox httpd -f -p $DC_ADDRESS:$PORT_HTTP -h /dc/data' \
		web shop '{host: shop.example, secret: shop-tls}' 'cpu: 0.05' | submit
	dcctl ingress start --port 0 --tls-port 0
	dcctl backup schedule $DEST --encrypt-to recipients.txt --new
	eventually sh -c "dcctl backup schedule --json | jq -e '.last_run.state == \"succeeded\"'"
	dcctl local down
	rm -r $DC_DIR shop.key clients ssh_config
) || exit

export DC_DIR=$HOME/new1 DC_MOUNT=$HOME/new1.dc CURL_CA_BUNDLE=$HOME/shop.pem no_proxy='*'; DC_ROOT=$HOME
trap 'set +e; dcctl login boss --key boss.key; for job in $DC_MOUNT/jobs/*/ctl; do echo kill > $job; done
	kill -INT $(jobs -p); wait' EXIT
# Each machine is a directory, and its unit a process of this shell.
machine=new1
dcd() {
	mkdir $HOME/$machine.dc
	local word words=()
	for word; do [ $word = --start ] || words+=($word); done
	command dcd "${words[@]}" --dir $HOME/$machine --mount $HOME/$machine.dc --name $machine
	[ ${#words[@]} = $# ] || systemctl
}
systemctl() { (exec dcd run --dir $HOME/$machine --reserve 1M > $HOME/$machine.log 2>&1) & }
ssh() {
	case $1 in
	root@*) machine=${1#root@}; "${@:2}" --listen 127.0.0.1:0 ;;
	*) command ssh -nF none -o HostKeyAlias=cluster -o UserKnownHostsFile=$HOME/known_hosts \
		-o StrictHostKeyChecking=yes -o IdentityAgent=none -o BatchMode=yes "$@" ;;
	esac
}
`

func TestRestoreDrill(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	need.Program(t, "busybox", "curl", "jq", "openssl", "ssh", "ssh-keygen")
	if ok, err := condition("sandbox"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for sandboxes (%v)", err))
	}
	t.Parallel()
	build(t, programs(t, binaries.Real), "dc-ssh")
	build(t, programs(t, binaries.Real), "dc-ingress")
	c := up(t, 90*time.Second)
	home := filepath.Dir(c.Dir)
	setup := filepath.Join(home, "setup.sh")
	if err := os.WriteFile(setup, []byte(prelude+beforeTheDrill), 0o644); err != nil {
		t.Fatal(err)
	}
	followGuide(t, c, "../../docs/backups.md#Rebuild a cluster from nothing", "HOME="+home, "BASH_ENV="+setup,
		"DEST="+filepath.Join(home, "backups"), "NEW_DEST="+filepath.Join(home, "new-backups"), "ADDRESS=127.0.0.1:0")
}
