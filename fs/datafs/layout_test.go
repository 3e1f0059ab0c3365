package datafs_test

import (
	"os"
	"strings"
	"testing"

	"missingos/srv/data/datatest"
)

func TestReplicasOfAnOpenFileFollowItsRenameAtOnce(t *testing.T) {
	c := datatest.New(t, 3) // nothing repairs blocks
	a, b := mount(t, c, 1), mount(t, c, 2)
	check(t, os.Mkdir(a+"/scratch", 0o755))
	check(t, ctl(a+"/scratch", "replicas 1"))
	f, err := os.Create(a + "/scratch/f")
	check(t, err)
	defer f.Close()
	_, err = f.Write(make([]byte, 20_000))
	check(t, err)
	check(t, os.Rename(b+"/scratch/f", b+"/f"))
	_, err = f.Write(make([]byte, 20_000))
	check(t, err)
	check(t, f.Sync())
	got, err := os.ReadFile(b + "/.dc/where/f")
	check(t, err)
	if words := strings.Fields(string(got)); !strings.Contains(words[len(words)-1], ",") {
		t.Errorf("the last block has one copy:\n%s", got)
	}
}
