package backup

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"missingos/srv/backup/store/storetest"
	"missingos/tests/need"
)

// holdingS3 starts a server that does not answer the upload of a pack while dir has the file hold. It then creates the
// file held.
func holdingS3(t *testing.T, dir string) {
	variables := storetest.S3(t)
	target, err := url.Parse(variables["AWS_ENDPOINT_URL"])
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := os.Stat(filepath.Join(dir, "hold")); err != nil || r.ContentLength < 8<<20 {
			proxy.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		_ = os.WriteFile(filepath.Join(dir, "held"), nil, 0o600)
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	variables["AWS_ENDPOINT_URL_S3"], variables["AWS_SECRET_ACCESS_KEY"] = server.URL, "n0t-for-logs"
	for name, value := range variables {
		t.Setenv(name, value)
	}
}

func TestSeveralMembersWriteOneBackup(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	need.Program(t, "jq", "pgrep")
	build(t)
	dir := t.TempDir()
	holdingS3(t, dir)
	nodes, _ := up(t)
	n := nodes[0]
	recipient, identity := newIdentity(t)
	t.Setenv("DC_BACKUP_IDENTITY", identity)
	prelude := "cd " + dir + "; flags='--writers 3 --new --json --encrypt-to " + recipient + `'
writers() { pgrep -P "$(awk '{print $1}' $DC_DIR/../n?/dcd.pid | paste -sd,)" -f 'backup write-packs'; }
begin() {
	rm -f held; touch hold; dcctl backup create s3://backups/dc $flags > out 2> err &
	until [ -e held ]; do kill -0 $!; sleep 0.05; done; writers > /dev/null
}
same() { dcctl backup verify $1 > /dev/null; rm -f back; dcctl backup restore $1 /dc/data/f --to back; cmp f back; }
`
	n.sh(prelude + "head -c 26M /dev/urandom > f; cp f $M/data/f")

	for _, signal := range []string{"INT", "KILL"} {
		n.expect(prelude+"begin; kill -"+signal+` $!; wait 2> /dev/null
for i in {1..100}; do writers > /dev/null || exit 0; sleep 0.1; done; echo writers are left`, "")
	}

	// Killed writers cost only their shares.
	n.expect(prelude+`begin; rm hold; kill -KILL $(writers); wait $!
jq .writers out; grep -m 1 -o 'written elsewhere.*' err`, "3\nwritten elsewhere: signal: killed")
	n.sh(prelude + "same s3://backups/dc")

	n.expect(prelude+"dcctl backup create dir $flags | jq .writers", "3")
	n.sh(prelude + "same dir")

	if os.Geteuid() == 0 {
		n.expect(prelude+"dcctl backup schedule s3://backups/nightly $flags | jq .writers", "3")
		n.await("dcctl backup schedule --json | jq -e .last_run")
		n.expect("cd $M/jobs/backup-schedule/runs/*/tasks/0; cat stderr; grep -o 'with.*' stdout", "with 3 writers")
	}
	n.expect("cat $DC_DIR/../n?/dcd.log $M/auth/audit | grep -c $AWS_SECRET_ACCESS_KEY || true", "0")
}
