package jobfs_test

import (
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/jobfs"
	"missingos/fs/synth"
	"missingos/srv/dc/handover"
)

// install(1) removes its target and creates it with O_EXCL.
func TestNewStaysRemovedForItsRemoverOverARestart(t *testing.T) {
	var tree jobfs.Tree
	left, _ := handover.New()
	s := restarttest.NewShell(t, "jobs", func() synth.Dir {
		tree = jobfs.NewTree(nil, nil, jobfs.Users{}, left)
		return tree.Root()
	})
	s.Want(`mkfifo $TMP/go; perl -MFcntl -e 'open EARLIER, "<", "new" or die $!; unlink "new" or die $!;
		open GO, "<", $ARGV[0]; <GO>;
		sysread EARLIER, $usage, 1 or die $!; sysopen NEW, "new", O_WRONLY|O_CREAT|O_EXCL or die $!' $TMP/go &
		exec 3> $TMP/go`, "")
	s.Restart(func() {
		if err := tree.Suspend(left); err != nil {
			t.Error(err)
		}
	})
	s.Want(`ls new; exec 3>&-; wait $!; echo $?`, "new\n0")
}
