package script

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

// beforeMovingIn starts the old systems: a directory, rclone's view of another, librdkafka's mock of a broker, and
// etcd. At the end it checks that the guide has copied something from each.
const beforeMovingIn = `unset BASH_ENV AWS_CA_BUNDLE; set -e; cd
python3() { /usr/bin/python3 "$@"; }
export OLD_FILES=~/files OLD_KAFKA=~/old.conf S3_PORT=0 KAFKA_PORT=0 ETCD_PORT=0
copied() {
	test "$DC_MOUNT/data/files/a" -ef "$DC_MOUNT/data/files/dir/hard" && cmp ~/files/a "$DC_MOUNT/data/s3/photos/a" &&
		test -s old.records && test "$(cat "$DC_MOUNT/lock/etcd/app%2Fkey")" = value
}
trap 'status=$?; set +e; [ $status != 0 ] || copied || status=1; kill $(jobs -p); wait; exit $status' EXIT

mkdir -p files/dir buckets
head -c 1M /dev/urandom > files/a; truncate -s 8M files/sparse
cp -r files buckets/photos
ln files/a files/dir/hard; ln -s a files/link; chown 1234:56 files/a; setfattr -n user.note -v kept files/a
rclone config create old alias remote="$HOME/buckets" > /dev/null

cat > broker.py <<'END'
import time
from confluent_kafka import Producer
p = Producer({"test.mock.num.brokers": 1, "compression.type": "zstd"})
for i in range(3000):
    value = None if i % 100 == 0 else b"two\nlines\0\xff%d" % i
    p.produce("orders", value, b"%d" % i if i % 7 else None, i % 3, timestamp=10**12 + i, headers=[("h", b"v")][:i % 2])
p.flush()
broker, = p.list_topics().brokers.values()
print(f"bootstrap.servers={broker.host}:{broker.port}", flush=True)
time.sleep(600)
END
/usr/bin/python3 broker.py > old.conf &
etcd --data-dir etcd --listen-client-urls $OLD_ETCD --advertise-client-urls $OLD_ETCD --listen-peer-urls $PEER \
	--initial-advertise-peer-urls $PEER --initial-cluster default=$PEER 2> etcd.log &
until test -s old.conf && etcdctl --endpoints $OLD_ETCD put app/key value > /dev/null; do sleep 0.2; done
printf 'two\nlines\0\377' | etcdctl --endpoints $OLD_ETCD put /binary > /dev/null
`

func TestMovingInGuide(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs real daemons, and needs root")
	}
	need.Program(t, "rsync", "rclone", "kcat", "etcd", "etcdctl", "jq", "setfattr")
	if !exists("/usr/lib/python3/dist-packages/confluent_kafka") {
		need.Missing(t, "python3-confluent-kafka")
	}
	t.Parallel()
	build(t, programs(t, binaries.Real), "dc-s3")
	c, home := up(t, time.Minute), t.TempDir()
	setup := filepath.Join(home, "setup.sh")
	if err := os.WriteFile(setup, []byte(beforeMovingIn), 0o644); err != nil {
		t.Fatal(err)
	}
	freeURL := func() string {
		free, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer free.Close()
		return fmt.Sprint("http://", free.Addr())
	}
	followGuide(t, c, "../../docs/moving-in.md", "HOME="+home, "XDG_CONFIG_HOME="+home, "TMPDIR="+home,
		"BASH_ENV="+setup, "OLD_ETCD="+freeURL(), "PEER="+freeURL())
}
