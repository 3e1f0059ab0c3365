package lockfs_test

import (
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/lockfs"
	"missingos/fs/synth"
)

func TestAWatchGoesOnFromItsRevisionAfterARestart(t *testing.T) {
	all := members(t, 2)
	s := restarttest.NewShell(t, "lock", func() synth.Dir { return lockfs.New(all[1].lock) })
	s.Want(`next() { until lines 1 <&3 | grep -o 'mkdir.*'; do :; done; }
		exec 3<>.dc/watch; echo progress format=text >&3; lines 1 <&3 > /dev/null; mkdir a b; next`, "mkdir /a")
	s.Restart(func() { all[0].expect(t, `mkdir c`, "") })
	s.Restart()
	s.Want(`mkdir d; next; next; next`, "mkdir /b\nmkdir /c\nmkdir /d")
}
